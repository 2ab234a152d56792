"""`--from` reads gzip files and pipes as it reads plain files, and refuses other compressions."""

import bz2
import gzip
import io
import json
import lzma
import tarfile
import tracemalloc
from pathlib import Path
from zipfile import ZipFile

import pytest
from click.testing import CliRunner
from openpyxl import Workbook

from penstock.cli.common.options import Options
from penstock.cli.jobs.from_table import Source
from penstock.cli.jobs.run import run
from penstock.cli.jobs.submit import submit
from penstock.common.errors import InvalidArgument

pytestmark = pytest.mark.slow

CSV = b"n,name\n1,a\n2,b\n"
LINES = b'{"n": 1, "name": "a"}\n{"n": 2, "name": "b"}\n'
ROWS = [{"n": 1, "name": "a"}, {"n": 2, "name": "b"}]


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def invoke(command, words, path, data):
    if path != "-":
        Path(path).write_bytes(data)
    words = ["--from", path, "--dry-run", *words]
    return CliRunner().invoke(command, words, data, obj=Options(), catch_exceptions=False).stdout.splitlines()


def read(path, data):
    return [json.loads(line)["arguments"] for line in invoke(submit, ["q"], path, data)]


def make_zip(*names):
    with ZipFile(file := io.BytesIO(), "w") as archive:
        for name in names:
            archive.writestr(name, CSV)
    return file.getvalue()


def make_tar():
    member = tarfile.TarInfo("rows.csv")
    member.size = len(CSV)
    with tarfile.open(fileobj=(file := io.BytesIO()), mode="w:gz") as archive:
        archive.addfile(member, io.BytesIO(CSV))
    return file.getvalue()


@pytest.mark.parametrize("pack", [bytes, gzip.compress, lambda data: gzip.compress(data[:9]) + gzip.compress(data[9:])])
@pytest.mark.parametrize("path", ["-", "download", "rows.GZ"])
@pytest.mark.parametrize("data", [CSV, LINES, b"\xef\xbb\xbf\r\n" + LINES, LINES.decode().encode("utf-16")])
def test_the_content_decides_how_a_table_is_read(pack, path, data):
    assert read(path, pack(data)) == ROWS
    assert invoke(run, ["echo", "{n}{name}"], path, pack(data)) == ["echo 1a", "echo 2b"]


def test_a_workbook_may_be_compressed():
    book = Workbook()
    for row in ["n", "name"], [1, "a"], [2, "b"]:
        book.active.append(row)
    book.save(file := io.BytesIO())
    assert read("rows.xlsx.gz", gzip.compress(file.getvalue())) == ROWS


def test_a_title_in_json_does_not_turn_csv_into_json_lines():
    assert read("-", b'{"run": 7}\n' + CSV) == ROWS
    with pytest.raises(InvalidArgument, match="stdin, line 2 is not JSON"):
        read("-", b'{"run": 7}\nbroken\n' + LINES)


@pytest.mark.parametrize("data", [CSV + b"3,c\n" * 30_000, LINES * 3_000], ids=["CSV", "JSON Lines"])
def test_a_damaged_gzip_file_gives_no_job(data):
    whole = gzip.compress(data, 0)
    changed = whole.replace(b"name", b"mane", 1)
    for damaged in whole[:5], whole[:-100], whole[:-1], changed, whole + b"more", whole[:10] + b"\xff" * 20:
        with pytest.raises(InvalidArgument, match=r"rows\.gz is a damaged or incomplete gzip file"):
            read("rows.gz", damaged)


def test_the_limit_counts_the_unpacked_bytes_of_csv_only(monkeypatch):
    monkeypatch.setattr("penstock.common.spreadsheets.table_file.BYTES_MAX", 1 << 20)
    with pytest.raises(InvalidArgument, match="holds more than 1 MiB"):
        read("rows.csv.gz", gzip.compress(CSV + b"3,c\n" * 300_000))

    Path("rows.gz").write_bytes(gzip.compress(b'{"text": "%s"}\n' % (b"x" * 10_000) * 800))
    tracemalloc.start()
    try:
        count = sum(1 for _ in Source("rows.gz", None, None, None, None, (), False).iter_arguments(None, ()))
        assert (count, tracemalloc.get_traced_memory()[1] < 4 << 20) == (800, True)
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "data",
    [bz2.compress(CSV), lzma.compress(CSV), make_zip("rows.csv"), make_tar(), gzip.compress(gzip.compress(CSV))],
    ids=["bzip2", "xz", "zip", "tar", "gzip twice"],
)
def test_another_compression_is_refused_whatever_the_file_is_called(data):
    for path in "rows.csv", "rows.jsonl", "-":
        with pytest.raises(InvalidArgument, match=r"archive.*unpack it|unpack it.*archive"):
            read(path, data)
