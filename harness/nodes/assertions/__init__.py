"""Reads what the Antithesis SDK in a node reports.

A *property* is all that a store asserts under one message, such as `always(term >= last_term, "terms never fall")`.
The *local output* is the file of JSON lines that the SDK writes if `ANTITHESIS_SDK_LOCAL_OUTPUT` names one.
"""
