"""Tests how secrets are recognized, replaced with references, and masked."""

import base64
import json
import os
from unittest import mock
from urllib.parse import quote

import pytest

from splitbrain.harness.adapters.declarations.settings import hide_secrets_in_settings
from splitbrain.harness.diagnosis.error_signature import error_signature
from splitbrain.harness.nodes.output import NodeOutput, summarize_node_output
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.secrets.masking import mask_secrets, mask_secrets_in_files, mask_secrets_in_run_names
from splitbrain.harness.util.secrets.references import (
    REFERENCE,
    hide_secrets,
    hide_secrets_in_arguments,
    hide_secrets_in_options,
    reveal_secrets,
)


@pytest.fixture(autouse=True)
def restore_environment():
    with mock.patch.dict(os.environ):
        yield


@pytest.mark.parametrize("secret", ["madeup", "98765", "m4de@up/x:y=z#"])
@pytest.mark.parametrize(
    "template",
    [
        *("password=%", "rootPassword=%", "PGPASSWORD=%", "db-pass=%", "pwd=%", "requirepass=%", "password2=%"),
        *("secret_key=%", "AWS_SECRET_ACCESS_KEY=%", "apikey=%", "session_token=%", "auth=%", "password_admin=%"),
        "url=redis://:%@db:6379/0",
        "url=postgres://me@corp:%@a:1,b:2/db?user=x@y",
        "urls=http://u:%@a,http://u:%@b",
        "url=jdbc:postgresql://db/x?user=u&password=%&ssl=true",
        "dsn=root:%@tcp(db:3306)/x",
        "dsn=host=db password=% user=u",
        "dsn=password = '%' user=u",
        "dsn=Server=db;Pwd=%;User Id=u",
        "dsn=db:6379,password=%,ssl=true",
        "flags=--port 1 --requirepass % --save 1",
        "flags=-Dstore.password=%",
        'config={"user": "u", "password": "%"}',
        "header=Authorization: Bearer %",
        *("user=root:%", "url=admin:%@db", "redispass=%", "pass_admin=%", "passcode=%", "pass=%"),
        *("conf=requirepass %", "conf=password: %", "header=Authorization: Basic %"),
    ],
)
def test_exactly_the_secret_is_replaced(template, secret):
    option = template.replace("%", secret)
    (hidden,) = hide_secrets_in_options([option])
    assert REFERENCE.sub("%", hidden) == template
    assert hide_secrets_in_options([hidden]) == (hidden,)
    assert reveal_secrets("", hidden) == option


@pytest.mark.parametrize(
    "option",
    [
        *("password=", "password", "require_password=true", "password_file=/run/pw", "password_encryption=md5"),
        *("min_password_length=12", "key=abc", "sort_key=name", "num_tokens=256", "fencing_token=revision", "pass=2"),
        *("bypass=cache", "passes=many", "author=me", "auth=scram-sha-256", "token_ttl=forever", "tokenizer=words"),
        *("url=http://db:80/a@b", "url=ssh://git@host:22/x", "image=redis:7@sha256:12ab", "voters=1@a:9093,2@b:9093"),
        *("flags=--auth --port 1", "dsn=password= user=u", "home=${HOME}"),
        *("token=monotonic", "read_token=stale", "lock_token=counter", "auth=native", "password_hash=bcrypt"),
        *("flags=--no-auth /data", "user=1000:1000", "url=postgres://me@db"),
    ],
)
def test_harmless_settings_stay(option):
    assert hide_secrets_in_options([option]) == (option,)


def test_each_value_has_its_own_variable():
    assert hide_secrets_in_arguments(["run", "--set", "pw=first", "--set=pw=second", "--set", "pw=first"]) == [
        *("run", "--set", "pw=${SPLITBRAIN_SECRET_PW}", "--set=pw=${SPLITBRAIN_SECRET_PW_2}"),
        *("--set", "pw=${SPLITBRAIN_SECRET_PW}"),
    ]


def test_a_missing_variable_is_named():
    with pytest.raises(UsageError, match="export SPLITBRAIN_SECRET_OTHER="):
        reveal_secrets("login", "me/${SPLITBRAIN_SECRET_OTHER}")


@pytest.mark.parametrize(
    "spell", [str, repr, json.dumps, quote, lambda text: repr(text.encode()), lambda text: text[:9]]
)
def test_escaped_and_shortened_secrets_are_masked(spell):
    secret = 'made "up" \\ é'
    hide_secrets("password", secret)
    assert "made" not in mask_secrets(f"denied: {spell(secret)}")


def test_masking_damages_no_other_data(tmp_path):
    hide_secrets_in_options(["password=1234", "token=made-up", "pw=n"])
    for name, content in {
        "log": b"n 1234 12345 made-up",
        "wal": b"\0 1234 made-up",
        "own": b"made-up",
        "no": b"",
    }.items():
        (tmp_path / name).write_bytes(content)
    (tmp_path / "soft").symlink_to("own")
    (tmp_path / "hard").hardlink_to(tmp_path / "own")
    mask_secrets_in_files(tmp_path / name for name in ("log", "wal", "soft", "hard", "no", "missing"))
    assert (tmp_path / "log").read_bytes() == b"n **** 12345 *******"
    assert (tmp_path / "wal").read_bytes() == b"\0 1234 *******"
    assert (tmp_path / "own").read_bytes() == b"made-up"


def test_a_redis_url_with_a_password_alone():
    assert hide_secrets("url", "redis://madeup@db") == "redis://${SPLITBRAIN_SECRET_URL}@db"


def test_a_weak_default_is_not_masked_elsewhere():
    assert hide_secrets_in_settings({"password": "postgres"}, []) == {"password": "***"}
    assert mask_secrets("role postgres") == "role postgres"


def test_an_exit_is_judged_unmasked_and_quoted_masked(tmp_path):
    hide_secrets("password", "panic")
    (tmp_path / "stderr.log").write_text("panic: gap\n")
    details = NodeOutput(tmp_path).exit_details()
    assert details["first_error"] == "panic: gap"
    assert "panic" not in summarize_node_output(details)


def test_a_signature_keeps_words_but_no_passwords():
    hide_secrets_in_options(["password=root", "token=made!up7"])
    assert error_signature("bad root page for made!up7") == "bad root page for #"
    assert error_signature("cannot use password=root") == "cannot use password=#"


def test_a_secret_with_punctuation_is_masked_in_a_run_name():
    hide_secrets("password", "made@up!")
    assert "made" not in mask_secrets_in_run_names("20260101T000000.000Z-local-a-password-made-up--1")


@pytest.mark.parametrize(
    "template, secret",
    [
        *((each, "Zq7xK2mP9w") for each in ("nats://%@a:4222,nats://b", "https://%@db.invalid", "-uroot -p% -P3306")),
        *((each, "Zq7xK2mP9w") for each in ("--user root:% get", "--user=root:%", "-u root:%", "-p 6379 -a %", "-p %")),
        ("postgres://user:%@db.invalid", "12/Zq7xK2mP9w"),
        ("-a '%' ping", "two words"),
        ("redis-cli -a %", "letmein"),
    ],
)
def test_secret_in_a_url_or_a_clients_option_is_replaced(template, secret):
    test_exactly_the_secret_is_replaced(f"args={template}", secret)


@pytest.mark.parametrize(
    "value",
    [
        *("-p6379", "-p 8080:80/tcp", "-a 10.0.0.1", "-a ::1", "-a db.invalid", "-a n1:80,n2:80", "-a node1", "-a -v"),
        *("-a node-10", "-p 64mb", "-a x86_64", "-a sha256"),
        *("--user 1000:1000", "-u 1000:1000", "--user root", "-u redis://db:6379", "-p /run/db.pid", "-a always"),
        *("-port 80 -peer-urls=x -pprof -peerPort 1 -addr :80", "-agentlib:jdwp", "redis-cli -p 6379", "-p=80"),
        *("--user redis:redis", "-u nobody:nogroup"),
        *("postgres://app@db", "http://db.invalid:80/images/store@v2", "http://db:80/?owner=someone@db.invalid"),
    ],
)
def test_ordinary_option_is_kept(value):
    assert hide_secrets("args", value) == value


@pytest.mark.parametrize("user", ["a", "ad", "adm"])
def test_secret_is_masked_in_base64(user):
    hide_secrets_in_options(["password=swordfishes"])
    masked = mask_secrets(base64.b64encode(f"{user}:swordfishes".encode()).decode())
    assert masked.count("*") >= 13


def test_long_word_is_masked_in_data_files(tmp_path):
    hide_secrets_in_options(["password=swordfishes"])
    for name, content in {"audit.jsonl": b'{"password": "swordfishes"}', "table": b"\0swordfishes\0"}.items():
        (tmp_path / name).write_bytes(content)
        mask_secrets_in_files([tmp_path / name])
        assert (tmp_path / name).read_bytes() == content.replace(b"swordfishes", b"*" * 11)


@pytest.mark.parametrize(
    "option, is_secret",
    [
        ("cluster_token=K10a8f3c91d7e5b2", True),
        ("gossip_key=pUqJrVyVRj5jsiYEkM", True),
        ("initial_cluster_token=etcd-cluster-1", False),
        ("partition_key=customerNumber", False),
        ("gossip_key=/UqJrVyVRj5jsiYEkM==", True),
        ("max_keys=100", False),
        ("max_key=0x7f3a9b2c4d5e", False),
        ("tls_key=certs/k8s-server.pem", False),
        ("sort_key=createdAtUTC", False),
        ("start_key=1000000000000", False),
    ],
)
def test_token_or_key_is_a_secret_if_it_looks_generated(option, is_secret):
    assert (hide_secrets_in_options([option]) != (option,)) == is_secret


def test_inherited_secrets_are_masked_and_other_variables_are_not(monkeypatch):
    harmless = {"PWD": "/home/user/store-1", "MAX_TOKEN": "1000000000000", "PGPASSWORD": "postgres"}
    harmless |= {"FLAGS": "-p etcd3-server", "TITLE": "token: raft_leader", "SECRET_NAMESPACE": "splitbrain-ci"}
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "/Jalr1XUtnFEMI7K")
    monkeypatch.setenv("POSTGRES_PASSWORD", "postgres123")
    assert mask_secrets("/Jalr1XUtnFEMI7K for postgres") == f"{'*' * 16} for postgres"
    for name, value in {"CI_JOB_TOKEN": "ghs_16C7e42F292c", "DB": "pg://u:Hs4-pw-91@db", **harmless}.items():
        monkeypatch.setenv(name, value)
    assert mask_secrets("ghs_16C7e42F292c Hs4-pw-91") == f"{'*' * 16} {'*' * 9}"
    assert mask_secrets(" ".join(harmless.values())) == " ".join(harmless.values())
