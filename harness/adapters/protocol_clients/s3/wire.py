"""Sends one request of the S3 API.

botocore serializes and signs the request, and parses the response. Its sessions and clients are not used: they read
the user's environment and files, ask cloud metadata services, follow redirects, and cost several times the CPU time.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Mapping
from functools import cache
from typing import Any

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest, HeadersDict
from botocore.credentials import Credentials
from botocore.loaders import Loader
from botocore.model import ServiceModel
from botocore.parsers import ResponseParserError, RestXMLParser
from botocore.serialize import create_serializer
from botocore.utils import percent_encode_sequence

from splitbrain.harness.adapters.api import HttpResponse, Node, NotDone, close_http_connection, http_request
from splitbrain.harness.adapters.clients.statements import record_statement

# The errors of the S3 API reference that reject a request before it changes anything. All others leave the outcome
# open: InternalError, SlowDown and ServiceUnavailable may follow a partial write, and NoSuchUpload a completed one.
DEFINITE_ERRORS = frozenset(
    {
        "AccessDenied",
        "AuthorizationHeaderMalformed",
        "BadDigest",
        "ConditionalRequestConflict",
        "EntityTooLarge",
        "EntityTooSmall",
        "InvalidAccessKeyId",
        "InvalidBucketName",
        "InvalidDigest",
        "KeyTooLongError",
        "MalformedXML",
        "MethodNotAllowed",
        "MissingContentLength",
        "NoSuchBucket",
        "NotImplemented",
        "PreconditionFailed",
        "RequestTimeTooSkewed",
        "SignatureDoesNotMatch",
    }
)
# What the body of a success contains. Some operations send the status 200 early, and report a later error in the body.
RESULT_ELEMENTS = {
    "CompleteMultipartUpload": b"ETag>",
    "CopyObject": b"ETag>",
    "DeleteObjects": b"DeleteResult",
    "ListObjects": b"ListBucketResult",
    "ListObjectsV2": b"ListBucket",
}
OPERATIONS_WITH_MD5 = frozenset({"DeleteObjects", "PutBucketVersioning"})
ERROR_FIELD = re.compile(r"<(Code|Message)>([^<]*)<")

_loader = Loader([Loader.BUILTIN_DATA_PATH], include_default_search_paths=False)
_find_operation = cache(ServiceModel(_loader.load_data("s3/2006-03-01/service-2")).operation_model)
_serializer = create_serializer("rest-xml", include_validation=False)
_parser = RestXMLParser(timestamp_parser=str)  # Parsing dates would double the cost of a listing.


class S3Error(Exception):
    """An error response. Its `code` is "" if the response has none, as for HEAD."""

    def __init__(self, operation: str, status: int, code: str, message: str) -> None:
        super().__init__(f"{operation}: {status} {code}".rstrip() + (f" ({message})" if message else ""))
        self.status = status
        self.code = code


class S3Refusal(S3Error, NotDone):
    """An error response after which the request certainly had no effect."""

    def __init__(self, operation: str, status: int, code: str, message: str) -> None:
        super().__init__(operation, status, code, message)
        self.final = True


class S3Sender:
    """Sends requests in the name of one user, or anonymously if `access_key` is empty."""

    def __init__(self, access_key: str, secret_key: str, region: str) -> None:
        self._signer = S3SigV4Auth(Credentials(access_key, secret_key), "s3", region) if access_key else None

    def send(self, node: Node, operation: str, parameters: Mapping[str, Any]) -> dict[str, Any]:
        """Takes and returns the fields that boto3 does, but bodies are bytes. Raises `S3Error` for an error."""
        request = _serializer.serialize_to_request(parameters, _find_operation(operation))
        method, path, headers, body = request["method"], request["url_path"], request["headers"], request["body"]
        if query := request["query_string"]:
            path += ("&" if "?" in path else "?") + percent_encode_sequence(query)
        record_statement(", ".join([f"{method} {path}", *(f"{name}: {value}" for name, value in headers.items())]))
        if operation in OPERATIONS_WITH_MD5:
            headers["Content-MD5"] = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        if self._signer:
            signed = AWSRequest(method, f"http://{node.address}{path}", headers, body)
            self._signer.add_auth(signed)
            headers = dict(signed.headers.items())
        response = http_request(node, method, path, body or None, headers)
        if body and response.status >= 300:
            # A server that has not read the body may close the connection unannounced, which would leave the outcome of
            # the next request unknown.
            close_http_connection(node)
        return _parse_response(operation, response)


def _parse_response(operation: str, response: HttpResponse) -> dict[str, Any]:
    status, body = response.status, response.content
    if status >= 300 or RESULT_ELEMENTS.get(operation, b"") not in body:
        fields = dict(ERROR_FIELD.findall(body.decode(errors="replace")))
        code = fields.get("Code", "")
        is_definite = code in DEFINITE_ERRORS and (400 <= status < 500 or status == 501)
        raise (S3Refusal if is_definite else S3Error)(operation, status, code, fields.get("Message", ""))
    if operation in RESULT_ELEMENTS:
        body = body.lstrip()  # Servers send white space to keep the connection open.
    model = _find_operation(operation)
    # The parser would decode an object's content as UTF-8.
    content = {model.output_shape.serialization["payload"]: body} if model.has_streaming_output else {}
    raw = {"status_code": status, "headers": HeadersDict(response.headers.items()), "body": b"" if content else body}
    try:
        parsed: dict[str, Any] = _parser.parse(raw, model.output_shape)
    except (ResponseParserError, ValueError) as error:
        raise S3Error(operation, status, "", f"malformed response: {error}") from error
    return parsed | content
