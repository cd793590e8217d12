"""The command line of one identity, for the tests of sources."""

import json
import os

from servers import run_client, wait_until

PATIENCE = 180


def source(name, topic, format="json", connection="prod", options="", fields="", rest=""):
    """The statement of the source `NAME_in`, which writes to the group `name`."""
    kafka = f"connection '{connection}', topic '{topic}', format '{format}'{options}"
    return f"CREATE OR REPLACE SOURCE {name}_in {fields} INTO {name} FROM KAFKA ({kafka}) {rest}"


class Commands:
    """Methods with a `group` are about the source `GROUP_in`."""

    def __init__(self, cluster, identity=None):
        self.environment = {**os.environ, **(identity or cluster.admin).environment()}
        self.environment |= {"GRANARY_ENDPOINT": cluster.router.endpoint, "GRANARY_QUERY_ENDPOINT": cluster.query.endpoint}

    def run(self, *arguments, code=0):
        """The lines of JSON of a command, or its error if it must fail."""
        output = run_client(arguments, code, PATIENCE, env=self.environment)
        return output if code else [json.loads(line) for line in output.splitlines()]

    def define(self, *statements, code=0):
        return self.run("define", ";".join(statements), code=code)

    def source(self, command, group, *flags):
        return self.run("source", command, f"{group}_in", *flags)[0]

    def wait(self, group):
        return self.source("wait", group, f"--within={PATIENCE}s")

    def wait_for(self, group, state, problem=""):
        is_met = lambda status: status["state"] == state and problem in status["problem"] and status
        return wait_until(lambda: is_met(self.source("describe", group)), PATIENCE, f"{group}_in is {state}: {problem}", pause=0.2)

    def sql(self, query):
        return self.run("sql", query, "--wait")

    def numbers(self, group):
        """The feature `n` of all events, once the source has caught up."""
        self.wait(group)
        return [row["n"] for row in self.sql(f"SELECT n FROM {group} ORDER BY n")]

    def rejected(self, group):
        return self.sql(f'SELECT * FROM latest({group}_in_rejected) ORDER BY "partition", "offset"')
