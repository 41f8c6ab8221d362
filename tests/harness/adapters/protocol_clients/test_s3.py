"""Tests the S3 client, and what all protocol clients share, against a small server on loopback."""

import os
import subprocess
import sys
import threading
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from splitbrain import protocols
from splitbrain.harness.adapter_check.conformance import run_adapter_check
from splitbrain.harness.adapter_check.step_catalog import list_steps, list_steps_before_run
from splitbrain.harness.adapters.api import CasMismatch, Node, NotDone
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.clients.ordered_calls import OrderedOperation
from splitbrain.harness.adapters.clients.statements import start_statement_log
from splitbrain.harness.adapters.declarations.misspellings import describe_misspelled_attributes
from splitbrain.harness.adapters.loader import AdapterError, read_capabilities
from splitbrain.harness.adapters.preparation.dependencies import install_libraries
from splitbrain.harness.adapters.preparation.protocol_libraries import list_protocol_libraries
from splitbrain.harness.adapters.protocol_clients import base
from splitbrain.harness.adapters.protocol_clients.catalog import PROTOCOLS
from splitbrain.harness.adapters.protocols.ordered import Condition, Delete, Get, OrderedGuarantees, Put
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.config.spec import EXTERNAL_CLUSTER
from splitbrain.harness.util.errors import UsageError
from tests.support.harness import s3_server
from tests.support.harness.s3_server import FLAWS, S3Server, make_error

LIBRARIES = list(PROTOCOLS["s3"].libraries)
ADAPTER = "from splitbrain.protocols import S3\nclass Store(S3):\n    access_key = secret_key = 'given'\n"


@contextmanager
def serve():
    with S3Server() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture
def server():
    with serve() as server:
        yield server


@pytest.fixture
def node(server):
    return Node("n1", 1, *server.server_address, Path(), seconds=300)


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path, install_libraries(LIBRARIES, "the tests", print)])
    monkeypatch.setattr(base, "PROBE_RETRY_SECONDS", 0)

    class Store(protocols.S3):
        access_key = secret_key = "given"

    store = Store()
    store.settings = {"disabled_requests": list(store.request_kinds)}
    return store


@pytest.mark.parametrize("are_on", [True, False])
def test_spellings_mean_the_same_and_can_be_turned_off(store, server, node, are_on):
    if are_on:
        store.settings = {}
    server.page_size = 1
    log = start_statement_log("")
    for number in range(12):
        client, key = replace(node, operation=number), f"k{number} +%é<"
        store.write(client, key, "1")
        assert store.cas(client, key, "1", "2")
        with pytest.raises(CasMismatch):
            store.cas(client, key, "1", "3")
        assert store.read(client, key) == b"2"
        store.delete(client, key)
        assert store.read(client, key) is None
        store.add(client, key, "1")
        store.add(client, key, "2")
        assert store.members(client, key) == ["1", "2"]
    sent = {word for request in server.requests for word in (request.bucket, *request.query, *request.headers)}
    signs = {"splitbrain-versioned", "delete", "marker", "encoding-type", "Range", "x-amz-copy-source"}
    assert sent & signs == (signs if are_on else set())
    assert len(log.request_kinds) == len(sent & signs)
    assert len(log.statements) == len(server.requests)


@pytest.mark.parametrize("multipart", [True, False])
def test_conditional_puts(store, node, multipart):
    def put(value, **test):
        return store.ordered_put(node, Put("k", value, Condition("k", **test), multipart=multipart))

    store.settings = {}
    assert not put("0", version="0").applied
    version = put("1", exists=False).version
    assert store.ordered_get(node, Get("k", keys_only=True)).entries == [("k", None, version)]
    assert not put("2", exists=False).applied
    assert put("3", version=version).applied
    assert not put("4", version=version).applied


@pytest.mark.parametrize("response", [make_error(404, "NoSuchBucket"), (404, {}, b"no route")])
def test_head_reads_only_a_missing_key_as_absent(store, server, node, response):
    assert not store.ordered_get(node, Get("k", keys_only=True)).entries
    server.intercept = lambda request: response
    with pytest.raises(Exception, match="404"):
        store.ordered_get(node, Get("k", keys_only=True))


def test_head_that_misses_an_object_reaches_the_checker(store, server, node):
    store.write(node, "k", "1")
    server.intercept = lambda request: request.method == "HEAD" and make_error(404, "NoSuchKey")
    assert not store.ordered_get(node, Get("k", keys_only=True)).entries
    assert [request.method for request in server.requests if request.key == "k"] == ["PUT", "HEAD"]


def test_a_refused_range_is_not_read_again(store, server, node):
    store.write(node, "k", "1")
    store.settings = {}
    server.intercept = lambda request: "Range" in request.headers and make_error(416, "InvalidRange")
    assert {store.read(replace(node, operation=number), "k") for number in range(20)} == {b"1", b""}


KEY, GROUP = "<Contents><Key>r/a</Key></Contents>", "<CommonPrefixes><Prefix>r/b/</Prefix></CommonPrefixes>"
MORE, TOKEN = "<IsTruncated>true</IsTruncated>", "<NextContinuationToken>t</NextContinuationToken>"


def scan_pages(store, server, node, pages):
    bodies = (f"<ListBucketResult>{page}</ListBucketResult>".encode() for page in pages)
    server.intercept = lambda request: (200, {}, next(bodies))
    request = {"paged": True, "limit": 2, "delimiter": "/"}
    operation = OrderedOperation("scan", "r/", request, OrderedGuarantees.of_adapter(store))
    return operation.run(lambda scan: store.ordered_scan(node, scan))


@pytest.mark.parametrize(
    "is_v1, pages, problem",
    [
        (False, [KEY + MORE], "no NextContinuationToken"),
        (False, [MORE + TOKEN, KEY + MORE], "no NextContinuationToken"),
        (False, [MORE + TOKEN, MORE + TOKEN], "same page"),
        (False, [MORE + TOKEN, KEY * 3], "MaxKeys"),
        (False, [KEY + "<KeyCount>2</KeyCount>"], "KeyCount"),
        (False, [KEY + GROUP + "<KeyCount>1</KeyCount>"], None),
        (False, [KEY + GROUP + "<KeyCount>2</KeyCount>"], None),
        (True, [KEY + MORE, GROUP], None),
        (True, [KEY + GROUP + MORE], "no NextMarker"),
    ],
)
def test_a_malformed_listing_reaches_the_checker(store, server, node, is_v1, pages, problem):
    store._takes_spelling = lambda node, kind: is_v1 and kind == "s3:list-v1"
    result = scan_pages(store, server, node, pages)
    assert problem in result["malformed"] if problem else "malformed" not in result
    assert len(server.requests) == len(pages)


def test_an_attribute_allows_empty_folders(store, server, node):
    assert "empty_groups" not in scan_pages(store, server, node, [GROUP])
    store.scans_list_empty_groups = True
    assert scan_pages(store, server, node, [GROUP])["empty_groups"]


def test_a_batch_delete_has_to_name_its_key(store, server, node):
    store._takes_spelling = lambda node, kind: True
    server.intercept = lambda request: (200, {}, b"<DeleteResult><Deleted><Key>k</Key></Deleted></DeleteResult>")
    assert not store.ordered_delete(node, Delete("k")).malformed
    assert store.ordered_delete(node, Delete("other")).malformed


@pytest.mark.parametrize("error", [TimeoutError, ConnectionResetError])
@pytest.mark.parametrize(
    "failing", [["UploadPart"], ["CompleteMultipartUpload"], ["UploadPart", "AbortMultipartUpload"]]
)
def test_a_failed_upload_is_aborted(store, server, node, error, failing):
    send, remaining = store._sender.send, set(failing)

    def fail_once(node, operation, parameters):
        if operation in remaining:
            remaining.remove(operation)
            raise error
        return send(node, operation, parameters)

    store._sender.send = fail_once
    with pytest.raises(NotDone if "UploadPart" in failing else error):
        store.ordered_put(node, Put("k", "1", multipart=True))
    for _ in range(3):
        store.write(node, "other", "1")
    assert [(each.key, each.query) for each in server.requests if each.method == "DELETE"] == [("k", {"uploadId": "1"})]


def test_damaged_content_reaches_the_checker(store, server, node):
    server.objects["splitbrain", "k"] = b"\xff"
    assert store.read(node, "k") == b"\xff"


@pytest.mark.parametrize(
    "status, code, is_definite",
    [
        (403, "AccessDenied", True),
        (409, "ConditionalRequestConflict", True),
        (400, "RequestTimeout", False),
        (499, "ClientDisconnected", False),
        (500, "InternalError", False),
        (503, "SlowDown", False),
    ],
)
def test_only_documented_refusals_are_definite_and_none_is_retried(store, server, node, status, code, is_definite):
    server.intercept = lambda request: make_error(status, code)
    with pytest.raises(Exception, match=code) as caught:
        store.write(node, "k", "1")
    assert isinstance(caught.value, NotDone) == is_definite
    assert len(server.requests) == 1


@pytest.mark.parametrize("response", [make_error(200, "InternalError"), (200, {}, b"  ")])
def test_status_200_without_a_result_is_no_success(store, server, node, response):
    server.intercept = lambda request: (b"<Complete" in request.body or "prefix" in request.query) and response
    for operation in (lambda: store.ordered_put(node, Put("k", "1", multipart=True)), lambda: store.members(node, "k")):
        with pytest.raises(Exception, match=": 200") as caught:
            operation()
        assert not isinstance(caught.value, NotDone)


@pytest.mark.thorough
@pytest.mark.parametrize("access_key", ["given", ""])
def test_the_environment_and_redirects_are_not_used(server, tmp_path, access_key):
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/config").write_text("[malformed")
    (tmp_path / ".aws/credentials").write_text("[default]\naws_access_key_id=leak\naws_secret_access_key=leak")
    program = f"""{ADAPTER}    access_key = {access_key!r}
from splitbrain.systems import Node
Store().read(Node("n1", 1, *{server.server_address}, None, seconds=300), "k")"""
    with serve() as decoy:
        url = f"http://127.0.0.1:{decoy.server_port}"
        server.intercept = lambda request: (307, {"Location": url}, b"")
        addresses = ["AWS_ENDPOINT_URL", "AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_CONTAINER_CREDENTIALS_FULL_URI"]
        secrets = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION"]
        environment = dict.fromkeys([*addresses, "http_proxy", "https_proxy"], url) | dict.fromkeys(secrets, "leak")
        environment["HOME"] = str(tmp_path)
        environment["PYTHONPATH"] = os.pathsep.join([install_libraries(LIBRARIES, "the tests", print), *sys.path])
        result = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=False)
    assert b"GetObject: 307" in result.stderr
    assert not decoy.requests
    (request,) = server.requests
    assert "leak" not in str(request.headers)
    assert ("Credential=given/" in str(request.headers)) == bool(access_key)


def test_an_https_address_is_refused():
    with pytest.raises(UsageError, match="no TLS"):
        validate_plan(Plan(system=__file__, cluster=EXTERNAL_CLUSTER, at=("https://127.0.0.1:9000",), faults=()))


def test_wrong_credentials_are_explained(store, server, node):
    server.intercept = lambda request: make_error(403, "InvalidAccessKeyId")
    with pytest.raises(OSError, match=r"InvalidAccessKeyId.*access_key"):
        store.begin([replace(node, seconds=0)])


@pytest.mark.parametrize("behaviour, is_left_out", [("i", False), ("r", True), ("h", False), ("e", False)])
def test_the_probe_does_not_take_a_bug_for_a_missing_feature(store, server, node, behaviour, is_left_out):
    """The server ignores (i), rejects (r) or honours (h) the condition, or has an error (e)."""

    def intercept(request):
        reaction = behaviour if "If-None-Match" in request.headers else "h"
        if reaction == "i":
            del request.headers["If-None-Match"]
        return {"r": make_error(501, "NotImplemented"), "e": make_error(500, "InternalError")}.get(reaction)

    server.intercept = intercept
    evidence = store.probe_server(node, [node])
    assert list(evidence) == ["put:if-absent"] * is_left_out
    store.skip_probes = ["put:if-absent"]
    assert not store.probe_server(node, [node])


def test_the_set_up_of_an_external_cluster_stays_in_the_prefix(store, server, node):
    store.settings = {"cluster": EXTERNAL_CLUSTER, "run": "1f"}
    store.begin([node])
    assert list(store.probe_server(node, [node])) == ["s3:versioned"]
    assert {request.bucket for request in server.requests} == {"splitbrain"}
    for request in server.requests[1:]:
        assert (request.key or request.query.get("prefix", "")).startswith("sb1f") or b"<Key>sb1f" in request.body


def test_attributes_change_the_assumptions_and_are_validated(store):
    assert "scans_are_fresh" in read_capabilities(store).protocol.assumptions
    store.scans_are_fresh = False
    assert "scans_are_fresh" not in read_capabilities(store).protocol.assumptions
    store.scans_are_fresh = "no"
    with pytest.raises(AdapterError, match="scans_are_fresh is 'no'; it must be True or False"):
        read_capabilities(store)
    store.acces_key = "x"
    assert "did you mean access_key" in describe_misspelled_attributes(store, "acces_key = 'x'")[0]


@pytest.mark.parametrize("method, is_checked", [("begin", False), ("read", True), ("connect", True), ("append", True)])
def test_a_run_checks_only_a_changed_client(store, method, is_checked):
    setattr(type(store), method, lambda *arguments: None)
    assert any(step.tests_client for step in list_steps_before_run(read_capabilities(store))) == is_checked


@pytest.mark.parametrize(
    "source, libraries",
    [
        (ADAPTER, LIBRARIES),
        ("from splitbrain import protocols as p\nclass Store(p.S3): pass", LIBRARIES),
        ("from common import Store", LIBRARIES),
        ("from other import S3  # splitbrain.protocols", []),
        ("not Python at all", []),
    ],
)
def test_libraries_follow_from_imports(tmp_path, source, libraries):
    (tmp_path / "common.py").write_text(f"import adapter\n{ADAPTER}")
    (tmp_path / "adapter.py").write_text(source)
    assert list_protocol_libraries(tmp_path / "adapter.py") == libraries


@pytest.mark.thorough
@pytest.mark.parametrize("nodes, warning", [(1, "only inherits"), (2, "--nodes 1")])
def test_the_check_tells_a_bug_of_the_store_from_separate_stores(tmp_path, nodes, warning):
    command = f"[{sys.executable!r}, '-P', {s3_server.__file__!r}, node.host, node.port, 'garbles-values']"
    (tmp_path / "store.py").write_text(f"{ADAPTER}    def command(self, node, nodes): return {command}")
    adapter = find_and_set_up_adapter(str(tmp_path / "store.py"), "", {"cluster": "local", "seed": 1}, print)
    steps = list_steps() if nodes == 1 else list_steps_before_run(adapter.capabilities)
    result = run_adapter_check(adapter, open_local_cluster, print, steps[:1], node_count=nodes)
    assert not result.findings
    assert warning in result.warning_messages[0]


@pytest.mark.thorough
def test_a_run_leaves_out_what_an_external_server_lacks(server, node, tmp_path):
    server.intercept = FLAWS["no-if-match"]
    server.objects["splitbrain", "ord0-a"] = b"foreign"
    (tmp_path / "store.py").write_text(ADAPTER)
    options = f"--system store.py --cluster external --at {node.address} --i-own {node.host} --faults none --time 10"
    command = [sys.executable, "-m", "splitbrain", "run", *options.split(), "--rate", "60", "--out", "results"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "assuming that listings are up to date" in result.stderr
    assert "ordered and read-write" in result.stderr
    assert "the probe left out cas and put:if-version" in result.stdout
    assert all((request.key or request.query.get("prefix", "sb")).startswith("sb") for request in server.requests)
    assert all("probe" in request.key for request in server.requests if "If-Match" in request.headers)


@pytest.mark.thorough
def test_a_server_that_ignores_a_condition_has_a_violation(server, node, tmp_path):
    server.intercept = lambda request: request.headers.__delitem__("If-None-Match")
    (tmp_path / "store.py").write_text(ADAPTER)
    options = f"--system store.py --cluster external --at {node.address} --i-own {node.host} --faults none --time 10"
    command = [sys.executable, "-m", "splitbrain", "run", *options.split(), "--rate", "60", "--out", "results"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 1, result.stdout + result.stderr
    assert "Condition ignored" in result.stdout
