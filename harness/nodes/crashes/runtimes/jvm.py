"""Reads the exceptions of the JVM. The last cause of an exception counts, since many causes share one wrapper."""

from __future__ import annotations

import re

from splitbrain.harness.nodes.crashes.record import Clues, Crash, Frame
from splitbrain.harness.nodes.crashes.runtimes.runtime import LogPattern, Runtime, choose_origin, match_stack

# These always show a bug, whatever the input or the fault, even if the program only logs them.
BUGS = "NullPointerException|AssertionError|ClassCastException|ConcurrentModificationException"
LOGGED_BUG = rf"(?:Caused by: )?(?P<error>java\.(?:lang|util)\.(?:{BUGS})\b.*)\n\s+at "
# A correct parser can run into these while it reads a truncated file, so they count only if they are uncaught.
UNCAUGHT_BUGS = (
    rf"{BUGS}|\w*IndexOutOfBoundsException|ArithmeticException|NegativeArraySizeException|StackOverflowError"
)

HEADING = re.compile(r"^Exception in thread \"main\"")
TRACE = re.compile(r"(?:.*\n){1,4}?(?:[ \t]+at .*\n)(?:[ \t].*\n|Caused by: (?:.*\n){1,4}?(?=[ \t]))*")
EXCEPTION = re.compile(r"(?m)(?:^|(?<=\" ))(?:\w+\.)+[A-Z][\w$]*(?:: .*|$)|\b(?:\w+\.)+[\w$]*(?:Exception|Error)\b.*")
FRAME = re.compile(
    r"(?m)^[ \t]+at (?:[\w.@-]*/)*(?P<name>[\w.$<>-]+)\((?P<file>[\w$]+\.\w+(?::\d+)?|Native Method|Unknown Source)\).*"
)
STANDARD = re.compile(
    r"(javax?|jdk|sun|com\.sun|scala|kotlinx?|clojure|org\.apache\.commons|com\.google\.(common|protobuf)|io\.netty)\."
)
LOGGER = re.compile(r"(java\.util\.logging|org\.slf4j|ch\.qos|org\.apache\.(log4j|logging))\.")
DEPENDENCY = re.compile(
    r"(org\.(rocksdb|agrona|lmdbjava|mapdb|xerial|jctools|eclipse|springframework)|io\.(grpc|vertx)|it\.unimi"
    r"|picocli|akka|reactor|org\.apache\.(pekko|ratis|thrift)|com\.alipay|io\.(quarkus|micronaut|aeron)"
    r"|com\.(google|fasterxml|esotericsoftware|lmax|sleepycat))\."
)
PROJECT = re.compile(r"^(?:(?:org|com|net|dev|edu|io|de)\.(?:apache\.|github\.)?)?([a-z]\w*)\.")
GENERATED = re.compile(r"(?<=\.)(lambda|\$anonfun)\$|\$\d+|__\d+")


def read(text: str) -> Crash:
    trace = TRACE.match(f"{text}\n")
    causes = re.split(r"(?m)^Caused by: ", trace[0])[::-1] if trace else []
    # A cause lists only the frames that its wrapper lacks.
    matches = [match for cause in causes for match in match_stack(FRAME, cause, within_lines=4)]
    stack = tuple(make_frame(match["name"], match["file"]) for match in matches)
    if not stack:
        return Crash()
    gist = tuple(EXCEPTION.findall(re.split(r"\n[ \t]+at ", causes[0])[0])[-1:])
    projects = ["".join(PROJECT.findall(match["name"])) for match in matches]
    clues = Clues(projects=tuple(projects), is_overflow="StackOverflowError" in causes[0])
    return Crash(gist=gist, stack=stack, clues=clues)


def make_frame(name: str, file: str) -> Frame:
    function = ".".join(GENERATED.sub("", name).split(".")[-2:])
    origin = choose_origin(logger=LOGGER.match(name), runtime=STANDARD.match(name), library=DEPENDENCY.match(name))
    return Frame(function, file, origin)


JVM = Runtime(
    HEADING,
    read,
    patterns=(
        LogPattern(b"java.lang.", LOGGED_BUG),
        LogPattern(b"java.util.Concurrent", LOGGED_BUG),
        LogPattern(
            b"Exception in thread ",
            rf"Exception in thread \".*\" (?P<error>java\.\w+\.(?:{UNCAUGHT_BUGS})\b.*)\n\s+at ",
        ),
    ),
    survivable=HEADING,
    main_thread=HEADING,
    bugs=re.compile(rf"^Exception in thread .*\bjava\.\w+\.({UNCAUGHT_BUGS})\b"),
)
