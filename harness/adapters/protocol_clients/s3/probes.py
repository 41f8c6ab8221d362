"""Finds out which optional parts of the S3 API a server rejects."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from splitbrain.harness.adapters.protocol_clients.base import Unsupported
from splitbrain.harness.adapters.protocol_clients.s3.bucket import Bucket
from splitbrain.harness.adapters.protocol_clients.s3.wire import S3Error
from splitbrain.harness.adapters.protocols.ordered import Condition, Reply, Scan

REJECTION_STATUSES = frozenset({400, 403, 405, 501})
OTHER_ETAG = "0123456789abcdef" * 2

BucketProbe = Callable[[Bucket, str], object]
Update = Callable[[Bucket, str, bytes, Condition], Reply]


def is_rejection(error: BaseException | None) -> bool:
    return isinstance(error, S3Error) and error.status in REJECTION_STATUSES and error.code != "RequestTimeout"


def run_probe(probe: BucketProbe, bucket: Bucket, key: str) -> None:
    try:
        probe(bucket, key)
    except Exception as error:
        if is_rejection(cause := error.__cause__ or error):
            raise Unsupported(cause) from error
        raise


def _probe_condition(update: Update, bucket: Bucket, key: str, *, header: str) -> None:
    condition = Condition(key, version=OTHER_ETAG) if header == "If-Match" else Condition(key, exists=False)
    bucket.put(key, b"old")
    update(bucket, key, b"new", condition)


def _delete(bucket: Bucket, key: str, _body: bytes, condition: Condition) -> Reply:
    return bucket.delete(key, condition)


def _after_put(probe: BucketProbe) -> BucketProbe:
    return lambda bucket, key: (bucket.put(key, b"x"), probe(bucket, key))


def _probe_listing(
    bucket: Bucket, key: str, *, is_v1: bool = False, is_encoded: bool = False, **fields: object
) -> None:
    bucket.list_page(replace(Scan(key, "", ""), **fields), is_v1=is_v1, is_encoded=is_encoded)


def _probe_key(suffix: str) -> BucketProbe:
    return lambda bucket, key: bucket.put(key + suffix, b"x")


PROBES: dict[str, BucketProbe] = {
    "cas": partial(_probe_condition, Bucket.put, header="If-Match"),
    "put:if-version": partial(_probe_condition, Bucket.put, header="If-Match"),
    "put:if-absent": partial(_probe_condition, Bucket.put, header="If-None-Match"),
    "delete:if-version": partial(_probe_condition, _delete, header="If-Match"),
    "put:multipart": lambda bucket, key: bucket.put_multipart(key, b"x"),
    "s3:multipart-if-version": partial(_probe_condition, Bucket.put_multipart, header="If-Match"),
    "s3:multipart-if-absent": partial(_probe_condition, Bucket.put_multipart, header="If-None-Match"),
    "s3:copy": lambda bucket, key: bucket.put_by_copy(key, b"x"),
    "s3:delete-objects": _after_put(Bucket.delete_in_batch),
    "s3:range": _after_put(partial(Bucket.get, as_range=True)),
    "get:keys-only": _after_put(Bucket.head),
    "scan": _probe_listing,
    "members": _probe_listing,
    "scan:after": lambda bucket, key: _probe_listing(bucket, key, after=key),
    "scan:delimiter": partial(_probe_listing, delimiter="/"),
    "s3:list-v1": partial(_probe_listing, is_v1=True),
    "s3:list-encoded": partial(_probe_listing, is_encoded=True),
    "key:punctuation": _probe_key(" +%&=?#*'<"),
    "key:unicode": _probe_key("\u00e9\U0001f600"),
    "key:long": _probe_key("l" * 190),
}
