"""Validates a customer's contact details and delivery address."""

import json
import os
import re
from http.client import HTTPException
from typing import Annotated, Literal
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import urlopen

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    StringConstraints,
    ValidationError,
    ValidationInfo,
    field_validator,
)
from shared.errors import wrong_arguments

POSTAL_CODES = {
    "GB": r"[A-Z]{1,2}[0-9][A-Z0-9]? [0-9][A-Z]{2}",
    "DE": r"(0[1-9]|[1-9][0-9])[0-9]{3}",
    "US": r"[0-9]{5}(-[0-9]{4})?",
    "FR": r"(0[1-9]|[1-8][0-9]|9[0-8])[0-9]{3}",
}
# This environment variable holds a URL such as https://api.zippopotam.us/{country}/{code}. The service must respond
# with 404 or with {"result": false} if the postal code does not exist.
CHECK_URL = "POSTCODE_URL"
CHECK_S = 2.0

Country = Literal["GB", "DE", "US", "FR"]
Text = Annotated[str, StringConstraints(strip_whitespace=True, min_length=1, max_length=200)]


def _check_phone(phone: str) -> str:
    if not re.fullmatch(r"\+?[0-9]{3,15}", re.sub(r"[ ()./-]", "", phone)):
        raise ValueError(f"{phone} is no phone number, such as +44 20 7946 0000")
    return phone


Phone = Annotated[str, StringConstraints(strip_whitespace=True, max_length=30), AfterValidator(_check_phone)]


class Contact(BaseModel):
    """A customer's contact details. `model_validate` raises a ValidationError that lists all invalid fields."""

    first_name: Text
    last_name: Text
    phone: Phone
    address: Text
    country: Annotated[Country, BeforeValidator(lambda country: str(country).strip().upper())] = "GB"
    postal_code: Text

    @field_validator("postal_code")
    @classmethod
    def _check_postal_code(cls, code: str, info: ValidationInfo) -> str:
        code, country = code.upper(), info.data.get("country")
        if country is None:  # The country is invalid, so the postal code cannot be checked.
            return code
        if country == "GB":  # People often leave out the space.
            code = re.sub(r"\s*([0-9][A-Z]{2})$", r" \1", code)
        if not re.fullmatch(POSTAL_CODES[country], code):
            raise ValueError(f"{code} is no postal code of {country}")
        url = os.environ.get(CHECK_URL)
        if url and not exists(url.format(country=country, code=quote(code))):
            raise ValueError(f"there is no postal code {code} in {country}")
        return code


def mistake(given: dict[str, str], field: str) -> str | None:
    """Return the error message for a field, or None if it is valid. The result may depend on earlier fields."""
    try:
        Contact.model_validate(given)
    except ValidationError as error:
        return wrong_arguments(error.errors()).fields.get(field)
    return None


def exists(url: str) -> bool:
    """Ask a web service whether a postal code exists. Raises ValueError if the service is unavailable."""
    try:
        with urlopen(url, timeout=CHECK_S) as response:
            return not _is_denial(response.read())
    except HTTPError as error:
        error.close()  # An HTTPError is also an open response.
        if error.code == 404:
            return False
        reason: object = error
    except (OSError, HTTPException) as error:
        reason = error
    raise ValueError(f"nobody can check the postal code now, try again later ({reason})")


def _is_denial(body: bytes) -> bool:
    try:
        answer = json.loads(body)
    except ValueError:  # Such a service answers with the status alone.
        return False
    return isinstance(answer, dict) and answer.get("result") is False
