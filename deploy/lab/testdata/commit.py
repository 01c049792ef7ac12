"""Commits numbered rows to an SQLite database, or checks them.

commit.py write DATABASE    commits a row for each line of its input, and prints its number
commit.py check DATABASE N  fails unless the database is intact and has exactly the rows 1 to N
"""
import sqlite3
import sys


def content(number):
    return b"%07d\n" % number * 500


db = sqlite3.connect(sys.argv[2])
if sys.argv[1] == "write":
    db.execute("PRAGMA synchronous = EXTRA")
    db.execute("CREATE TABLE rows (number INTEGER PRIMARY KEY, content BLOB)")
    for number, _ in enumerate(sys.stdin, 1):
        with db:
            db.execute("INSERT INTO rows VALUES (?, ?)", (number, content(number)))
        print(number, flush=True)
else:
    verdict = db.execute("PRAGMA integrity_check").fetchall()
    assert verdict == [("ok",)], verdict
    rows = db.execute("SELECT * FROM rows ORDER BY number").fetchall()
    assert rows == [(n, content(n)) for n in range(1, int(sys.argv[3]) + 1)], "has %d rows" % len(rows)
