"""The things that a generated function can use, and the ways in which it can write its output.

In the source code below, `SEED` stands for the seed's number, `NAME` for the function's name, and `VALUE` for the
number that a change raises from 1 to 2. `x` is the call's point, and `row` is a line with its result.
"""

from dataclasses import dataclass

# These are the declarations that an unchecked call needs.
FILES = "files"
AGE = "age"


@dataclass(frozen=True)
class Ingredient:
    code: str  # an expression for a use, and statements for a way of writing
    imports: str = ""
    definitions: str = ""
    file: str = ""  # the input file that holds VALUE
    needs: str = ""  # the declaration without which the call is unchecked
    is_hidden: bool = False  # Penstock cannot notice a change.
    is_kept: bool = False  # The worker keeps an object, so its later calls may count as using what this call has used.


CACHED_READER = """
@functools.cache
def load_SEED():
    return pathlib.Path("seedSEED/cached.txt").read_text()
"""
LAZY_READER = """
tables_SEED = {}

def look_up_SEED():
    if not tables_SEED:
        tables_SEED["lazy"] = pathlib.Path("seedSEED/lazy.txt").read_text()
    return tables_SEED["lazy"]
"""
OPTIONAL_READER = """
def read_optional_SEED():
    try:
        with open("seedSEED/optional.txt") as file:
            return file.read()
    except FileNotFoundError:
        return None
"""
QUERY = """
def query_SEED(database, script):
    with contextlib.closing(sqlite3.connect(database)) as connection:
        connection.executescript(script)
        return connection.execute("SELECT value FROM settings").fetchone()[0]
"""
FETCH = """
def connect_SEED():
    return socket.create_connection(("127.0.0.1", PORT))

def ask_SEED(connection, name):
    connection.sendall(f"SEED {name}\\n".encode())
    return connection.recv(1).decode()

def fetch_SEED(name):
    with connect_SEED() as connection:
        return ask_SEED(connection, name)

@functools.cache
def fetch_once_SEED():
    return fetch_SEED("cached_answer")

@functools.cache
def connect_once_SEED():
    return connect_SEED()
"""
_SERVER = {"imports": "functools socket", "definitions": FETCH, "needs": AGE, "is_hidden": True}
_SQLITE = {"imports": "contextlib sqlite3", "definitions": QUERY, "needs": FILES}

USES = {
    "open": Ingredient('open("seedSEED/measured.log").read()', file="seedSEED/measured.log"),
    "pathlib": Ingredient(
        'pathlib.Path("seedSEED", f"part{x % 2}.txt").read_text()', "pathlib", file="seedSEED/part1.txt"
    ),
    "numpy": Ingredient('int(numpy.loadtxt("seedSEED/array.txt"))', "numpy", file="seedSEED/array.txt"),
    "glob": Ingredient('glob.glob("seedSEED/globbed/*.txt")', "glob", file="seedSEED/globbed/VALUE.txt"),
    "rglob": Ingredient(
        '[path.name for path in pathlib.Path("seedSEED/tree").rglob("*.txt")]',
        "pathlib",
        file="seedSEED/tree/branch/VALUE.txt",
    ),
    "listdir": Ingredient('os.listdir("seedSEED/listed")', "os", file="seedSEED/listed/VALUE.txt"),
    "removed": Ingredient('os.path.exists("seedSEED/flag1")', "os", file="seedSEED/flagVALUE"),
    "missing": Ingredient('pathlib.Path("seedSEED/switch2").is_file()', "pathlib", file="seedSEED/switchVALUE"),
    "optional": Ingredient("read_optional_SEED()", definitions=OPTIONAL_READER),
    "cached": Ingredient("load_SEED()", "functools pathlib", CACHED_READER, "seedSEED/cached.txt", is_kept=True),
    "lazy": Ingredient("look_up_SEED()", "pathlib", LAZY_READER, "seedSEED/lazy.txt", is_kept=True),
    "home_cache": Ingredient(
        '(pathlib.Path.home() / ".cache" / "modelSEED.txt").read_text()', "pathlib", file="~/.cache/modelSEED.txt"
    ),
    "database": Ingredient('query_SEED("seedSEED/named.db", "")', file="seedSEED/named.db", **_SQLITE),
    "sql": Ingredient(
        """query_SEED(":memory:", "ATTACH 'seedSEED/hidden/attached.db' AS attached")""",
        file="seedSEED/hidden/attached.db",
        is_hidden=True,
        **_SQLITE,
    ),
    "command": Ingredient(
        'subprocess.check_output(["cat", "seedSEED/named.txt"], text=True)',
        "subprocess",
        file="seedSEED/named.txt",
        needs=FILES,
    ),
    "shell": Ingredient(
        """subprocess.check_output(["sh", "-c", 'cat "seed$0/hidden/built.txt"', "SEED"], text=True)""",
        "subprocess",
        file="seedSEED/hidden/built.txt",
        needs=FILES,
        is_hidden=True,
    ),
    "server": Ingredient('fetch_SEED("server")', **_SERVER),
    "cached_answer": Ingredient("fetch_once_SEED()", is_kept=True, **_SERVER),
    "connection": Ingredient('ask_SEED(connect_once_SEED(), "connection")', is_kept=True, **_SERVER),
    "date": Ingredient("datetime.date.today().year > 2000", "datetime", needs=AGE),
    "variable": Ingredient('os.environ["GAIN_SEED"]', "os"),
    "zone": Ingredient("datetime.datetime.fromtimestamp(0).hour", "datetime"),
    "generator": Ingredient("random.random() < 1", "random"),  # No control draws the same numbers.
    "constant": Ingredient("FACTOR_SEED", definitions="\nFACTOR_SEED = VALUE\n"),
    "code": Ingredient("x * VALUE"),
    "helper": Ingredient("helperSEED.shift(x)", "helperSEED"),
    "initializer": Ingredient('settings.loaded["value"]', "settings"),
    "first_output": Ingredient('pathlib.Path(f"seedSEED/out/first-{x}.txt").read_text()', "pathlib"),
}

OPEN_ONCE = """
@functools.cache
def open_NAME_SEED():
    return open("seedSEED/out/NAME.rows", "a")
"""
APPEND_WITH_HEADER = """
path = pathlib.Path("seedSEED/out/NAME.rows")
with harness.lock():
    is_new = not path.exists() or path.stat().st_size == 0
    with path.open("a") as file:
        file.write("point result\\n" * is_new + row)
"""
REWRITE = """
path = pathlib.Path("seedSEED/out/NAME.rows")
with harness.lock():
    rows = path.read_text().splitlines(keepends=True) if path.exists() else []
    path.write_text("".join(sorted([row, *(old for old in rows if old.split()[0] != str(x))])))
"""
EDIT_IN_PLACE = """
with harness.lock(), open(os.open("seedSEED/out/NAME.rows", os.O_RDWR | os.O_CREAT), "r+") as file:
    rows = [old for old in file if old.split()[0] != str(x)]
    file.seek(0)
    file.writelines(sorted([row, *rows]))
    file.truncate()
"""
RENAME = """
pathlib.Path(f"seedSEED/out/NAME-{x}.part").write_text(row)
os.replace(f"seedSEED/out/NAME-{x}.part", f"seedSEED/out/NAME-{x}.txt")
"""

# A file whose name ends in ".rows" is shared by all calls of a function.
WRITES = {
    "nothing": Ingredient(""),
    "replace": Ingredient('pathlib.Path(f"seedSEED/out/NAME-{x}.txt").write_text(row)', "pathlib"),
    "rename": Ingredient(RENAME, "os pathlib"),
    "append": Ingredient('with open("seedSEED/out/NAME.rows", "a") as file:\n    file.write(row)'),
    "header": Ingredient(APPEND_WITH_HEADER, "pathlib"),
    "handle": Ingredient("open_NAME_SEED().write(row)\nopen_NAME_SEED().flush()", "functools", OPEN_ONCE, is_kept=True),
    "rewrite": Ingredient(REWRITE, "pathlib"),
    "edit": Ingredient(EDIT_IN_PLACE, "os"),
}
