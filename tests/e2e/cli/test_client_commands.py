"""The client commands on a terminal and in pipes: the SQL shell, the output formats, and questions before deletions."""

import csv
import io
import json
import os
import subprocess

import pyarrow.parquet
import pytest
from terminal import HEIGHT, WIDTH, Terminal

# More than one page of `list-records`.
USERS = 1_100
NOTE = '\x1b[2J, "cleared"\n' + "x" * 200
TIME = "2026-01-01T00:00:00Z"
ENDLESS = "SELECT count(*) FROM range(1000000) a, range(1000000) b WHERE a.value * b.value < 0;"
UP, CTRL_C, CTRL_D = "\x1b[A", "\x03", "\x04"
# The line editor turns bracketed paste off when it has read the input.
INPUT_ENDED, PROMPT = r"\x1b\[\?2004l", "granary> "


class CommandLine:
    def __init__(self, server):
        self.server, self.history = server, server.directory / "history"

    def command(self, arguments, timeout="200s"):
        return [self.server.program, *arguments, "--endpoint", self.server.endpoint, "--timeout", timeout]

    def piped(self, *arguments, stdin="", code=0):
        done = subprocess.run(self.command(arguments), input=stdin, capture_output=True, text=True, timeout=240)
        assert done.returncode == code, done
        return done

    def csv(self, *arguments):
        return list(csv.reader(io.StringIO(self.piped(*arguments, "--output", "csv").stdout)))

    def terminal(self, *arguments, **options):
        return Terminal(self.command(arguments, **options), {**os.environ, "GRANARY_HISTORY_FILE": str(self.history)})

    def shown(self, *arguments):
        with self.terminal(*arguments) as terminal:
            code, text = terminal.finish()
        assert code == 0, text
        return text

    def create(self, name, *flags):
        self.piped("feature-group", "create", name, "--record-identifier", "user_id", "--event-time", "at", *flags)


@pytest.fixture(scope="module")
def cli(server):
    cli = CommandLine(server)
    cli.create("users", "--feature", "trips:Integral", "--feature", "note:String", "--tag", "team=growth")
    records = [{"user_id": f"u{number}", "at": TIME, "trips": number, "note": NOTE} for number in range(USERS)]
    file = server.directory / "users.jsonl"
    file.write_text("".join(json.dumps(record) + "\n" for record in records))
    cli.piped("ingest", file, "--group", "users")
    cli.piped("sql", "SELECT 1", "--wait")
    return cli


def enter(shell, keys):
    """Types at the prompt, and returns the output up to the next prompt."""
    shell.type(keys)
    shell.expect(INPUT_ENDED)
    return shell.expect(PROMPT)


def test_a_result_fits_the_terminal_and_is_whole_in_a_pipe(cli):
    shown = cli.shown("sql", "SELECT * FROM users")
    lines = shown.splitlines()
    assert len(lines) < HEIGHT and max(map(len, lines)) == WIDTH
    assert lines[1].replace("│", "").split() == ["user_id", "at", "trips", "note"]
    assert lines[-2].startswith(f"{USERS} rows (14 shown), ") and lines[-2].endswith(" system columns hidden")
    assert "(2 shown)" in cli.shown("sql", "SELECT trips FROM users", "--max-rows", "2")

    piped = cli.piped("sql", "SELECT * FROM users").stdout
    assert piped.count("x" * 200) == piped.count("\x1b[2J") == USERS and "write_time" in piped
    full = cli.shown("sql", "SELECT * FROM users", "--full")
    assert full.count("x" * 200) == USERS and "write_time" in full
    online = cli.shown("get-features", "--with", "users:trips,note", "user_id=u1")
    assert "trips" in online and "found" in online and "1 row, 1 system column hidden" in online
    for text in [shown, full, online, cli.shown("get", "users", "u1")]:
        assert "\x1b" not in text and r"\u001b[2J" in text


def test_the_shell_completes_names_and_goes_on_after_errors_and_ctrl_c(cli):
    with cli.terminal("sql") as shell:
        shell.expect(PROMPT)
        result = enter(shell, "SELECT max(tri\t), ';\r' AS t\rFROM us\t;\r")
        assert f" {USERS - 1} │ ;\\n │" in result and "1 row\ntook " in result
        result = enter(shell, "SELECT nothing; SELECT 1;\r")
        assert "error: " in result and "1 row" not in result
        assert "error: " in enter(shell, ".maxrows many\r")
        assert "error: " not in enter(shell, "SELECT unfinished" + CTRL_C)
        for _ in range(2):
            shell.type(f"SELECT 1; {ENDLESS}\r")
            shell.expect("took ")
            shell.type(CTRL_C)
            assert "cancelled" in shell.expect(PROMPT)
        cli.create("new-riders")
        assert "\nnew-riders\n" in enter(shell, ".tables\r")
        enter(shell, ".mode csv\r")
        assert "\nn\n0\n" in enter(shell, "SELECT count(*) AS n FROM new\t;\r")
        shell.type(CTRL_D)
        assert shell.finish()[0] == 0


def test_the_history_is_private_and_bounded_and_outlives_a_killed_shell(cli):
    cli.history.write_text("#V2\n" + "".join(f"SELECT {number};\n" for number in range(2_000)))
    with cli.terminal("sql") as shell:
        shell.expect(PROMPT)
        enter(shell, "SELECT 6 *\r7;\r")
        enter(shell, " SELECT 'secret';\r")
    assert cli.history.stat().st_mode & 0o777 == 0o600
    assert len(cli.history.read_text().splitlines()) == 1 + 1_000
    with cli.terminal("sql") as shell:
        shell.expect(PROMPT)
        assert " 42 │" in enter(shell, UP + "\r")


def test_statements_that_are_typed_ahead_are_run(cli):
    with cli.terminal("sql") as shell:
        shell.expect(PROMPT)
        shell.type("SELECT 1;\rSELECT 6 * 7;\r")
        shell.expect(" 42 │")


def test_a_timeout_ends_the_statement_and_not_the_shell(cli):
    with cli.terminal("sql", timeout="1s") as shell:
        shell.expect(PROMPT)
        assert "set a longer --timeout" in enter(shell, ENDLESS + "\r")
        shell.type(".quit\r")
        assert shell.finish()[0] == 0


def test_statements_of_a_pipe_run_until_the_first_error(cli):
    assert cli.piped("sql", "--output", "csv", stdin="SELECT ';' a; -- b;\nSELECT 2 c").stdout == "a\n;\nc\n2\n"
    failed = cli.piped("sql", stdin="SELECT 1 a; SELECT nothing; SELECT 3", code=2)
    assert failed.stdout == "+---+\n| a |\n+---+\n| 1 |\n+---+\n1 row\n"
    assert "no statement" in cli.piped("sql", code=2).stderr


def test_csv_has_one_header_and_all_rows(cli):
    assert cli.csv("sql", "SELECT note, NULL AS n FROM users LIMIT 1") == [["note", "n"], [NOTE, ""]]
    assert cli.csv("sql", "SELECT trips FROM users WHERE trips < 0") == [["trips"]]
    assert len(cli.csv("sql", "SELECT * FROM generate_series(1, 20000)")) == 1 + 20_000
    assert "collections" in cli.piped("sql", "SELECT [1]", "--output", "csv", code=2).stderr
    lists = [[noun, "list"] for noun in ["feature-group", "feature-service", "training-set", "job", "access"]]
    for command in lists + [["cluster", noun] for noun in ["nodes", "shards", "moves"]]:
        header, *rows = cli.csv(*command)
        assert all(map(str.isidentifier, header)) and all(len(row) == len(header) for row in rows), command


def test_records_as_csv_have_a_column_for_each_feature(cli):
    header, first = ["user_id", "at", "trips", "note"], ["u1", TIME, "1", NOTE]
    assert cli.csv("get", "users", "u1") == cli.csv("batch-get", "users", "u1", "nobody") == [header, first]
    assert cli.csv("batch-get", "users", "nobody", "u1", "--features", "trips") == [["user_id", "trips"], ["u1", "1"]]
    scanned = cli.csv("scan", "users")
    assert scanned[0] == header and first in scanned and len(scanned) == 1 + USERS


def test_a_command_without_rows_refuses_csv_and_changes_nothing(cli):
    assert "--output csv" in cli.piped("feature-group", "delete", "users", "--output", "csv", code=2).stderr
    cli.piped("feature-group", "describe", "users")


def test_a_file_gets_all_rows_or_stays_as_it_was(cli, tmp_path):
    file = tmp_path / "users.parquet"
    done = cli.piped("sql", "SELECT trips, trips, INTERVAL '2' day AS i FROM users ORDER BY 1", "--to", file)
    assert done.stdout == f"wrote {USERS} rows to {file}\n"
    cli.piped("sql", "SELECT 1 / trips FROM users", "--to", file, code=2)
    cli.piped("sql", "--to", file, stdin="SELECT 1; SELECT 2", code=2)
    assert list(tmp_path.iterdir()) == [file]
    expected = [{"trips": trips, "trips_1": trips, "i": "2 00:00:00.000"} for trips in range(USERS)]
    assert pyarrow.parquet.read_table(file).to_pylist() == expected


def test_a_deletion_on_a_terminal_needs_a_yes(cli):
    cli.create("doomed", "--no-offline")
    for answer, is_deleted in [("\r", False), ("no\r", False), (CTRL_D, False), ("y\r", True)]:
        with cli.terminal("feature-group", "delete", "doomed") as terminal:
            terminal.expect(r"delete the feature group doomed .*\[y/N\] ")
            terminal.type(answer)
            assert terminal.finish()[0] == (0 if is_deleted else 2)
        cli.piped("feature-group", "describe", "doomed", code=3 if is_deleted else 0)
    cli.create("doomed", "--no-offline")
    assert cli.shown("feature-group", "delete", "doomed", "--yes").startswith("deleted")


def test_bash_completes_nested_commands(cli):
    ask = 'COMP_WORDS=(granary feature-group ann); COMP_CWORD=2; _granary granary ann feature-group; echo "$COMPREPLY"'
    script = cli.piped("completions", "bash").stdout + ask
    assert subprocess.check_output(["bash"], input=script, text=True) == "annotate\n"


def test_all_records_are_listed_and_scanned(cli, server):
    expected = {f"u{number}": {"trips": str(number)} for number in range(USERS)}
    listed = cli.piped("list-records", "users").stdout.splitlines()
    assert sorted(listed) == sorted(expected)
    assert cli.csv("list-records", "users", "--limit", "1050") == [[it] for it in ["record_identifier", *listed[:1050]]]
    *shown, note = cli.shown("list-records", "users").splitlines()
    assert shown == listed[:20] and "--limit" in note
    scanned = server.rows("scan", "users", "--features", "trips")
    assert {row["record_identifier"]: row["record"] for row in scanned} == expected


def test_an_update_keeps_the_other_values(cli, server):
    cli.create("drivers", "--no-offline", *[f"--feature={name}:String" for name in "abc"])
    cli.piped("update", "drivers", "d", "a=1", code=3)
    cli.piped("put", "drivers", "user_id=d", f"at={TIME}", "a=1", "b=2", "c=3")
    cli.piped("update", "drivers", "d", "a=4", "--null", "b")
    assert not server.granary("update", "drivers", "d", "a=5", "at=2025-01-01T00:00:00Z")["became_online"]
    assert server.granary("get", "drivers", "d", "--features", "a,b,c")["record"] == {"a": "4", "c": "3"}


def test_features_are_found_by_their_annotations(cli):
    cli.piped("feature-group", "annotate", "users", "trips", "unit=rides", "old=1", "--description", "Paid journeys")
    assert "unit=rides" in cli.piped("feature-group", "annotate", "users", "trips", "--remove", "old").stdout
    for query in [["rip"], ["journey"], ["rides"], ["--where", "Parameters.unit=rides"]]:
        assert cli.csv("search", *query)[1:] == [["users", "trips", "Integral", "unit=rides", "Paid journeys"]]
    assert cli.csv("search", "rip", "--where", "FeatureGroupName=others")[1:] == []
    assert cli.csv("search", "--groups", "grow")[1:] == [["users", "team=growth", ""]]
    cli.create("wide", "--no-offline", *[f"--feature=wide_{number}:String" for number in range(120)])
    assert len({row[1] for row in cli.csv("search", "wide_")[1:]}) == 120
