"""An application on a mounted share. It prints one line, the result or the error, for each command.

usage: shareclient.py DIRECTORY CLIENT DATABASE
"""
import fcntl
import os
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

directory, client, database = sys.argv[1:]
os.chdir(directory)
files, committed = {}, []
worker, stopping, load = ThreadPoolExecutor(1), threading.Event(), None


def connect():
    return sqlite3.connect(database, timeout=600, uri=True, isolation_level=None, check_same_thread=False)


db = connect()


def content(number):
    return b"%07d\n" % number * 500


def commit():
    """Adds the row after the last one. Without the lock, two clients would choose the same number."""
    db.execute("BEGIN IMMEDIATE")
    db.execute("CREATE TABLE IF NOT EXISTS rows (number INTEGER PRIMARY KEY, client TEXT, content BLOB)")
    (number,) = db.execute("SELECT count(*) + 1 FROM rows").fetchone()
    db.execute("INSERT INTO rows VALUES (?, ?, ?)", (number, client, content(number)))
    db.execute("COMMIT")
    committed.append(number)


def commit_until_stopped():
    while not stopping.wait(0.5):  # The pause lets the other client acquire the lock.
        commit()
    commit()


def start():
    global load
    # NFS caches names, so it could show a client a journal that the other has deleted.
    db.execute("PRAGMA journal_mode = TRUNCATE")
    commit()
    stopping.clear()
    load = worker.submit(commit_until_stopped)


def stop():
    stopping.set()
    load.result()


def recover():
    """Opens the client's own database again after an error. The failed commit may have taken effect."""
    global db
    db.close()
    db = connect()
    if db.execute("SELECT count(*) FROM rows").fetchone() == (len(committed) + 1,):
        committed.append(len(committed) + 1)
    check()


def check():
    verdict = db.execute("PRAGMA integrity_check").fetchall()
    assert verdict == [("ok",)], verdict
    rows = db.execute("SELECT number, content FROM rows WHERE client = ? ORDER BY number", (client,)).fetchall()
    assert rows == [(n, content(n)) for n in committed], "has %d of %d rows" % (len(rows), len(committed))


def count():
    return str(len(committed))


def descriptor(name):
    if name not in files:
        files[name] = os.open(name, os.O_RDWR | os.O_CREAT)
    return files[name]


def lock(name):
    try:
        fcntl.lockf(descriptor(name), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):
        return "locked"


def write(name, text):
    os.write(descriptor(name), text.encode())


def sync(name):
    os.fsync(descriptor(name))


def read(name):
    return os.pread(descriptor(name), 4096, 0).decode()


def close(name):
    os.close(files.pop(name))


for line in sys.stdin:
    command, *arguments = line.split()
    try:
        print(globals()[command](*arguments) or "ok", flush=True)
    except Exception as error:
        print(repr(error), flush=True)
