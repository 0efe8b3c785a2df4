"""Follows the pages for newcomers with the binary in argv[1]: README, getting started, overviews and guides."""

import dataclasses
import pathlib
import re
import sys
import time

from desk import ROOT, Desk
from pages import OVERVIEWS, TUTORIALS

LANGUAGES = ("Python", "TypeScript", "Go", "Java")
# These would build the binary that is being tested, and run this test.
NOT_RUN = ("scripts/install", "scripts/test")
DOWNLOAD_PATIENCE = 600
CHAT = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Chat(BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode(), flush=True)
        self.send_response(200)
        self.end_headers()

HTTPServer(("127.0.0.1", 8000), Chat).serve_forever()
"""


@dataclasses.dataclass
class Block:
    heading: str
    language: str
    text: str
    # The prose between the previous block and this one.
    introduction: str

    def commands(self):
        lines = (re.sub(r"(^|\s+)#.*", "", line).strip() for line in self.text.replace("\\\n", "").splitlines())
        return [line for line in lines if line and line not in NOT_RUN]


class Page:
    """The code blocks of a page, and which of their commands have been taken to be run."""

    def __init__(self, path):
        self.path = path
        self.blocks = []
        self.taken = set()
        heading = ""
        for prose, language, text in re.findall(r"(.*?)```(\w*)\n(.*?)```", (ROOT / path).read_text(), re.DOTALL):
            heading = [heading, *re.findall(r"^#+ (.*)", prose, re.MULTILINE)][-1]
            self.blocks.append(Block(heading, language, text, prose))

    def find(self, heading, language):
        found = [block for block in self.blocks if heading in (None, block.heading) and block.language == language]
        if heading and not found:
            raise SystemExit(f"FAIL: {self.path} has no `{language}` block under `{heading}`")
        return found

    def commands(self, heading=None):
        return [command for block in self.find(heading, "sh") for command in block.commands()]

    def take(self, heading=None):
        commands = self.commands(heading)
        if not commands:
            raise SystemExit(f"FAIL: {self.path} has no command to run under `{heading or 'any heading'}`")
        self.taken.update(commands)
        return commands

    def expect(self, heading, output):
        """Compares an output with the first one that the section shows. Some SDKs mix their warnings into it."""
        output = re.sub(r".* WARN\b.*\n", "", output)
        shown = self.find(heading, "text")[0].text
        if output != shown:
            raise SystemExit(f"FAIL: {self.path} shows under `{heading}`:\n{shown}but the output was:\n{output}")

    def code(self):
        """Yields each block of code with the path and the text of the sample that the prose before it names."""
        for block in self.blocks:
            if block.language in map(str.lower, LANGUAGES):
                paths = re.findall(r"`(samples/\S+)`", block.introduction)
                if not paths:
                    raise SystemExit(f"FAIL: {self.path} does not name the file of the code under `{block.heading}`")
                yield block.text, paths[-1], (ROOT / paths[-1]).read_text()


class Program:
    """A sample's commands: the last one runs it, and those before it change the folder, download and build."""

    def __init__(self, desk, commands):
        *preparation, last = commands
        self.command = "\n".join([*(line for line in preparation if line.startswith("cd ")), last])
        self.preparation = desk.start("\n".join(preparation), online=True)

    def await_build(self):
        self.preparation.finish(patience=DOWNLOAD_PATIENCE)


def compare_code(readme, guide):
    for page in (readme, guide):
        if not list(page.code()):
            raise SystemExit(f"FAIL: {page.path} shows no code to compare with the samples")
    for shown, path, source in readme.code():
        if shown not in source:
            raise SystemExit(f"FAIL: the code in {readme.path} is no excerpt of {path}")
    for shown, path, source in guide.code():
        if shown != source:
            raise SystemExit(f"FAIL: the code in {guide.path} differs from {path}")


def follow_readme(desk, readme):
    (start,) = readme.take("Install, run, test")
    program = Program(desk, readme.take("A workflow"))
    program.await_build()
    server = desk.start_server(start)
    readme.expect("A workflow", desk.run(program.command))
    server.press_ctrl_c()


def follow_guide(desk, guide, programs):
    """Each language begins with the cluster that step 5 of the previous language has brought back."""
    (start,) = guide.take("2. Start a cluster")
    kill, status = guide.take("4. Kill a node")
    (await_health,) = guide.take("5. Bring the node back")
    for program in programs:
        program.await_build()
    server = desk.start_server(start)
    for program in programs:
        # Step 4 repeats the command of step 3 and has the same output, so one run stands for both.
        order = desk.start(program.command)
        order.await_output("Charged")
        time.sleep(1)  # The reader changes terminals.
        desk.run(kill)
        if "Shipped" in order.output():
            order.fail("shipped before the node was killed")
        output = order.finish()
        guide.expect("3. Run a workflow", output)
        guide.expect("4. Kill a node", output)
        desk.run(status, code=2)
        server.press_ctrl_c()
        server = desk.start_server(start)
        desk.run(await_health)
    assert f"Total: {len(programs)}\n" in desk.run("temporal workflow count --query 'ExecutionStatus = \"Completed\"'")
    server.press_ctrl_c()


def follow_overviews(desk, pages):
    """Their commands need a healthy cluster on the default ports."""
    server = desk.start_server("everstep dev --nodes 3")
    for page in pages:
        desk.run("until everstep cluster status; do sleep 1; done")
        for command in page.take():
            desk.run(command)
    server.press_ctrl_c()


def follow_http_api(desk, page):
    """Its commands share a variable, so they run in one shell."""
    heading = "A workflow with curl"
    (worker,), (commands,) = page.find(heading, "python"), page.find(heading, "sh")
    (desk.folder / "cart.py").write_text(worker.text)
    page.take(heading)
    server = desk.start_server("everstep dev --nodes 3")
    running = desk.start(f"exec {sys.executable} cart.py")
    page.expect(heading, desk.run(commands.text))
    running.process.terminate()
    server.press_ctrl_c()


def follow_deployments(desk, page):
    """Starts workflows between the page's sections, and checks which version completes them."""
    (worker,) = page.find("Run a versioned worker", "python")
    (desk.folder / "shop.py").write_text(worker.text)
    seconds = ("wv.VersionDrainageStatusVisibilityGracePeriod", "wv.VersionDrainageStatusRefreshInterval")
    flags = (f"--dynamic-config-value 'matching.{key}=\"1s\"'" for key in (*seconds, "PollerHistoryTTL"))
    server = desk.start_server(f"everstep dev --nodes 3 {' '.join(flags)}")
    workers = [desk.start(f"exec {sys.executable} shop.py {build_id}") for build_id in (1, 2)]

    def wait_for(command, text):
        desk.run(f"until {command} | grep -q '{text}'; do sleep 0.2; done")

    def follow(heading):
        for command in page.take(heading):
            desk.run(command)

    def start(order):
        desk.run(f"temporal workflow start --type Order --task-queue orders --workflow-id {order}")
        wait_for(f"temporal workflow show --workflow-id {order}", "WorkflowTaskCompleted")

    def expect_version(order, build_id):
        desk.run(f"temporal workflow signal --workflow-id {order} --name pay")
        result = desk.run(f"temporal workflow result --workflow-id {order}")
        if f"shipped by version {build_id}" not in result:
            raise SystemExit(f"FAIL: {order} was not completed by version {build_id}:\n{result}")

    describe = "temporal worker deployment describe-version --deployment-name shop --build-id"
    for build_id in (1, 2):
        wait_for(f"{describe} {build_id}", "orders")
    follow("Run a versioned worker")
    start("before")
    follow("Release a version")
    start("after")
    start("rescued")
    expect_version("before", 1)
    expect_version("after", 2)
    follow("Roll back")
    wait_for(f"{describe} 2", "drained")
    expect_version("rescued", 1)
    workers[1].process.terminate()
    for command in page.take("Retire a version"):
        desk.run(f"until {command}; do sleep 0.5; done")
    workers[0].process.terminate()
    server.press_ctrl_c()


def follow_limits(desk, page):
    heading = "One workflow at a time for each customer"
    (desk.folder / "syncs.py").write_text(page.find(heading, "python")[0].text)
    server = desk.start_server("everstep dev --nodes 3")
    desk.run(*page.take(heading))
    page.expect(heading, desk.run(f"{sys.executable} syncs.py"))
    *_, listed = map(desk.run, page.take("Set, show and remove limits"))
    if listed.count("acme-") != 3 or "zeta" in listed:
        raise SystemExit(f"FAIL: the list of one key is:\n{listed}")
    server.press_ctrl_c()


def follow_trouble(desk, page):
    heading = "Post failures to a chat"
    (desk.folder / "notify.py").write_text(page.find(heading, "python")[0].text)
    (desk.folder / "chat.py").write_text(CHAT)
    server, chat = desk.start_server("everstep dev"), desk.start(f"exec {sys.executable} chat.py")
    desk.run(*page.take(heading))
    desk.start(f"CHAT_URL=http://127.0.0.1:8000 exec {sys.executable} notify.py")
    desk.run("temporal workflow start --type Order --task-queue nobody --workflow-id order-7 --run-timeout 1s")
    chat.await_output('{"text": "Order order-7: TimedOut"}')
    for section in ("Find and explain", "Resume failed workflows", "Test and watch a hook"):
        for command in page.take(section):
            desk.run(command)
    chat.await_output('{"text": "Test test: Failed"}')
    server.press_ctrl_c()


def main():
    binary = pathlib.Path(sys.argv[1]).resolve()
    readme = Page("README.md")
    guide, http_api, deployments, limits, trouble = (Page(f"docs/{name}") for name in TUTORIALS)
    overviews = [Page(f"docs/{name}") for name in OVERVIEWS]
    compare_code(readme, guide)
    with Desk(binary) as desk, Desk(binary) as other_desk:
        # They download and compile in the background, while the README is followed.
        programs = [Program(desk, guide.take(language)) for language in LANGUAGES]
        follow_readme(other_desk, readme)
        follow_guide(desk, guide, programs)
        follow_overviews(desk, overviews)
        follow_http_api(desk, http_api)
        follow_deployments(other_desk, deployments)
        follow_limits(desk, limits)
        follow_trouble(desk, trouble)
    pages = [readme, guide, *overviews, http_api, deployments, limits, trouble]
    not_run = [(page.path, command) for page in pages for command in page.commands() if command not in page.taken]
    for path, command in not_run:
        print(f"FAIL: nothing runs `{command}` of {path}")
    print(f"{sum(len(page.taken) for page in pages)} passed, {len(not_run)} failed")
    return bool(not_run)


if __name__ == "__main__":
    sys.exit(main())
