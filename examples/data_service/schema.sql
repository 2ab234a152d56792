-- The tables of the database. Another schema works as well: each worker runs this file when it starts. A new column
-- needs a default, a column or table with rows must stay, and there is no AUTOINCREMENT.
CREATE TABLE riders (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    trips INTEGER NOT NULL DEFAULT 0 CHECK (trips >= 0)
);
CREATE TABLE rides (
    id INTEGER PRIMARY KEY,
    rider INTEGER NOT NULL REFERENCES riders,
    start TEXT NOT NULL,
    goal TEXT NOT NULL
);
