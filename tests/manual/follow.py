"""Follows the manual for operators with the program in argv[1].

Each command is looked up in its page and run as it is written there.
"""

import asyncio
import datetime
import pathlib
import re
import sys
import tempfile
import time

from machine import Machine
from pages import DOCS, FOR_OPERATORS, check_lists
from temporalio.client import Client

# config.md has no commands, but the configuration of the nodes.
PAGES = (*FOR_OPERATORS, "config.md")
# Commands that need something else than a node.
ELSEWHERE = {"export EVERSTEP_BACKUP": "set for all machines"}


class Manual:
    """The code blocks of the pages, and which of their commands have run."""

    def __init__(self):
        text = {page: (DOCS / page).read_text() for page in PAGES}
        self.blocks = {page: re.findall(r"```(\w*)\n(.*?)```", text[page], re.DOTALL) for page in PAGES}
        self.ran = set()

    def commands(self):
        for page, blocks in self.blocks.items():
            for language, block in blocks:
                for line in map(str.strip, block.splitlines()):
                    is_command = line.startswith("$ ") or language == "sh"
                    if is_command and line:
                        yield page, re.sub(r"\s+#.*", "", line.removeprefix("$ ")).strip()

    def command(self, page, begins):
        """Returns the command of a page that begins like this."""
        found = [command for where, command in self.commands() if where == page and command.startswith(begins)]
        if not found:
            raise SystemExit(f"FAIL: {page} has no command `{begins}`")
        self.ran.add((page, found[0]))
        return found[0]

    def configuration(self, page, containing):
        return next(block for language, block in self.blocks[page] if language == "toml" and containing in block)

    def not_run(self):
        return [
            c for c in self.commands() if c not in self.ran and not any(c[1].startswith(known) for known in ELSEWHERE)
        ]


async def start(address, workflow_id):
    client = await Client.connect(f"{address}:7233")
    await client.start_workflow("order", id=workflow_id, task_queue="orders")


async def exists(address, workflow_id):
    client = await Client.connect(f"{address}:7233")
    return await client.count_workflows(f"WorkflowId = '{workflow_id}'")


class Journey:
    def __init__(self, root, program):
        self.manual = Manual()
        self.machines = {number: Machine(root, number, program) for number in (1, 2, 3, 4, 11, 12, 13)}

    def run(self, machine, page, begins, **options):
        return self.machines[machine].run(self.manual.command(page, begins), **options)

    def install(self):
        """A cluster of three nodes."""
        example = self.manual.configuration("config.md", "peers = [")
        for number in (1, 2, 3):
            machine = self.machines[number]
            machine.configure(example, number)
            machine.run("everstep config check /etc/everstep/everstep.toml")
            machine.start("everstep server --config everstep.toml")
        self.machines[2].run("everstep init --config /etc/everstep/everstep.toml")
        for number in (1, 2, 3):
            self.machines[number].await_start()
        self.run(1, "monitoring.md", "until everstep cluster status")
        asyncio.run(start(self.machines[2].address, "before"))

    def secure(self):
        key = self.run(1, "authentication.md", "everstep key create")
        identifier = re.search(r"everstep_([0-9a-f]{16})_", key).group(1)
        assert identifier in self.run(2, "authentication.md", "everstep key list")
        revoke = self.manual.command("authentication.md", "everstep key revoke")
        self.machines[3].run(" ".join([*revoke.split()[:-1], identifier]))
        limits = self.manual.command("quotas.md", "everstep namespace limits")
        self.machines[1].run(limits.replace("orders", "default"))
        self.run(1, "tls.md", "everstep tls create")
        for command in ("add certs --node", "add certs --client", "renew", "list", "rotate", "rotate certs --finish"):
            self.run(1, "tls.md", f"everstep tls {command}")

    def back_up(self):
        """Returns the moment before a mistake."""
        self.run(1, "backup.md", "everstep backup create")
        time.sleep(1)
        moment = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
        asyncio.run(start(self.machines[1].address, "mistake"))
        self.run(1, "backup.md", "everstep backup create")
        assert "orders" in self.run(1, "backup.md", "everstep backup list")
        self.run(1, "backup.md", "everstep backup verify")
        self.run(1, "backup.md", "everstep backup verify --restore")
        self.run(1, "backup.md", "everstep backup prune")
        return moment

    def maintain(self):
        assert "equal on the nodes 1, 2, 3" in self.run(1, "repair.md", "everstep cluster scrub")
        for command in (
            "everstep cluster drain 2",
            "everstep cluster drain 2 --undo",
            "everstep cluster transfer 1 3",
            "everstep cluster transfer 1 any",
        ):
            self.run(1, "membership.md", command)
        self.machines[1].run("everstep cluster upgrade")

    def change_policy(self):
        """The cluster gets a continuous backup, and loses it again."""
        machine = self.machines[1]
        status = "everstep cluster status --address 10.0.0.3:7234 || true"
        for section, has_backup in ((self.manual.configuration("policy.md", "[backup]"), True), ("[backup]", False)):
            (machine.folder / "policy.toml").write_text(machine.own(section))
            self.run(1, "policy.md", "everstep cluster policy --from", answer="yes\n")
            self.manual.ran.add(("policy.md", "everstep cluster policy"))
            assert ("[backup]" in self.machines[2].run("everstep cluster policy")) == has_backup
            assert ("No continuous backup" in self.machines[3].run(status)) != has_backup

    def replace(self):
        """Node 3 is lost, and node 4 takes its place."""
        self.machines[3].stop(kill=True)
        assert "no quorum" in self.run(1, "membership.md", "everstep cluster remove 2", succeeds=False)
        joining = self.manual.configuration("membership.md", "join = [")
        self.machines[4].configure(joining, 4)
        self.machines[4].start(self.manual.command("membership.md", "everstep server --config everstep.toml"))
        self.machines[4].await_start()
        self.run(1, "membership.md", "everstep cluster join 4")
        self.run(1, "membership.md", "everstep cluster replace 3 4")

    def recover(self):
        """Two nodes are lost, and the last one goes on alone."""
        self.run(1, "membership.md", "everstep cluster remove 4")
        assert self.machines[4].process.wait(30) == 78, "a removed node stops by itself"
        self.machines[2].stop(kill=True)
        self.machines[1].stop()
        self.run(1, "repair.md", "everstep inspect /var/lib/everstep")
        self.run(1, "repair.md", "everstep inspect /var/lib/everstep --help")
        self.run(1, "disaster-recovery.md", "everstep cluster recover", answer="yes\n")
        example = self.manual.configuration("config.md", "peers = [")
        self.machines[1].configure(re.sub(r"  \{ id = [23].*\n", "", example), 1)
        self.machines[1].start("everstep server --config everstep.toml")
        self.machines[1].await_start()
        assert asyncio.run(exists(self.machines[1].address, "before")).count == 1
        self.machines[1].stop()

    def restore(self, moment):
        """Another cluster gets the state before the mistake."""
        example = self.manual.configuration("config.md", "peers = [").replace("10.0.0.", "10.0.0.1")
        for node in (1, 2, 3):
            self.machines[10 + node].configure(example, node)
        first = self.machines[11]
        command = self.manual.command("backup.md", "everstep backup restore")
        first.run(re.sub(r"--to \S+", f"--to {moment}", command))
        for node in (1, 2, 3):
            self.machines[10 + node].start("everstep server --config everstep.toml")
            self.machines[10 + node].await_start()
        for number in (11, 12, 13):
            address = self.machines[number].address
            assert asyncio.run(exists(address, "before")).count == 1
            assert asyncio.run(exists(address, "mistake")).count == 0
        for number in (11, 12, 13):
            self.machines[number].stop(kill=True)

    def follow(self):
        self.install()
        self.secure()
        moment = self.back_up()
        self.maintain()
        self.change_policy()
        self.replace()
        self.recover()
        self.restore(moment)
        not_run = self.manual.not_run()
        for page, command in not_run:
            print(f"FAIL: nothing runs `{command}` of {page}")
        print(f"{len(self.manual.ran)} passed, {len(not_run)} failed")
        return bool(not_run)


def main():
    check_lists()
    with tempfile.TemporaryDirectory() as root:
        journey = Journey(pathlib.Path(root), pathlib.Path(sys.argv[1]).resolve())
        try:
            return journey.follow()
        finally:
            for machine in journey.machines.values():
                machine.close()


if __name__ == "__main__":
    sys.exit(main())
