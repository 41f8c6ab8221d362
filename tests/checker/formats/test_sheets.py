"""Tests reading CSV files and workbooks: accepted column names and spellings, and errors for ambiguous input."""

from __future__ import annotations

import io
import re
import zipfile
from datetime import date, datetime
from pathlib import Path
from typing import Any

import openpyxl
import pytest

from splitbrain.checker import check, make_model
from splitbrain.checker.file_check import check_file
from splitbrain.checker.formats.history_loader import load, load_from_bytes
from splitbrain.checker.history import History, HistoryError

TABLE = """client,op,key,value,result,start,end
alice,write,x,1,,1500,2000
bob,read,x,,1,2500,3000
bob,cas,x,"[1, 2]",,3500,4000
carol,read,x,,1,5000,6000
"""
ROWS = [line.split(",") for line in TABLE.replace('"[1, 2]"', "[1 2]").splitlines()]


def summarize(history: History) -> list[tuple[Any, ...]]:
    return [(op.process, op.f, op.key, op.value, op.type, op.result) for op in history]


def load_text(text: str) -> History:
    return load_from_bytes(text.encode())


EXPECTED = summarize(load_text(TABLE))


def join_rows(separator: str, rows: list[list[str]] = ROWS) -> str:
    return "".join(separator.join(row) + "\n" for row in rows)


def as_time_of_day(milliseconds: str) -> str:
    return f"12:00:0{milliseconds[0]}.{milliseconds[1:]}"


def test_each_row_becomes_an_operation() -> None:
    history = load_text(TABLE)
    assert EXPECTED == [
        ("alice", "write", "x", 1, "ok", None),
        ("bob", "read", "x", None, "ok", 1),
        ("bob", "cas", "x", [1, 2], "ok", None),
        ("carol", "read", "x", None, "ok", 1),
    ]
    assert [op.line for op in history] == [2, 3, 4, 5]
    verdict = check(history, make_model("cas-register"))
    assert verdict.verdict == "invalid"
    assert verdict.first_impossible is not None
    assert verdict.first_impossible["process"] == "carol"


@pytest.mark.parametrize(
    "text",
    [
        join_rows(";"),
        join_rows("\t"),
        "\ufeffsep=;\r\n" + join_rows(";").replace("\n", "\r\n"),
        "Our test\n\n# of May\n" + join_rows(", ") + "\n,,,,,,\n",
        "\n".join(f"| {' | '.join(row)} |" for row in [ROWS[0], [":--"] * 7, *ROWS[1:]]),
        join_rows(",", [[*reversed(row)] for row in ROWS]),
        join_rows(
            ",", [["Client ID", "Operation", "Register", "Argument", "Output", "Start Time", "finished_at"], *ROWS[1:]]
        ),
        join_rows(",", [[*row, remark] for row, remark in zip(ROWS, ["Remarks", "", "seen", "", ""], strict=True)]),
        join_rows(",", [[*row[:5], *(re.sub("(..)$", r".\1", time) for time in row[5:])] for row in ROWS]),
        join_rows(",", [ROWS[0], *([*row[:5], *map(as_time_of_day, row[5:])] for row in ROWS[1:])]),
        join_rows(",", [[row[0], row[1].upper(), *row[2:]] for row in ROWS]),
        join_rows(",", [[cell.replace("1", "\uff11") for cell in row] for row in ROWS]),
    ],
)
def test_table_variants_give_the_same_history(text: str) -> None:
    history = load_text(text)
    assert summarize(history) == EXPECTED
    assert [op.f for op in sorted(history, key=lambda op: op.returned or 0)] == ["write", "read", "cas", "read"]
    assert [warning for warning in history.warnings if "name no unit" not in warning] == []
    extra_fields = [op.fields for op in history if op.fields]
    if "Remarks" in text:
        assert extra_fields == [{"Remarks": "seen"}]
    else:
        assert extra_fields == []


@pytest.mark.parametrize(
    "text,message",
    [
        (
            TABLE.replace("key", "thread"),
            "the columns 'client' and 'thread' may both be the process of an operation: choose with --field",
        ),
        (TABLE.replace("result", "arg"), "the columns 'value' and 'arg' may both be the value of an operation"),
        (
            TABLE.replace('"[1, 2]"', "[1, 2]"),
            "line 4: a row with 8 cells under 7 column names: put values that hold",
        ),
        (TABLE + "dave,write,x\n", "a row with 3 cells under 7 column names: keep the separators of empty cells"),
        (
            TABLE.replace(",end", ",duration"),
            (
                "no column has the time of each operation's end, and both times are needed to know what ran "
                "concurrently: add a column 'end'"
            ),
        ),
        (TABLE.replace("client,op", "client,account"), "no column has the function, such as read or write"),
        (
            TABLE.replace("1500", "1,5").replace(",", ";").replace("1;5;", "1,5;"),
            "'1,5' is not a time: expected a number with",
        ),
        (TABLE.replace("1500", "03/04/2024 12:00:01"), "'03/04/2024 12:00:01' is not a time"),
        (
            TABLE.replace("1500", "12:00"),
            "'12:00' is not a time: expected a number with a decimal point, or a time with seconds",
        ),
        (TABLE.replace("1500", "12:00:01"), "times that can't be compared: numbers and times of day"),
        (
            TABLE.replace("start", "start (ms)"),
            "times that can't be compared: one column names its unit, another does not",
        ),
        (TABLE.replace("1500", "1.7E+18"), "1.7E+18 has lost digits in a spreadsheet"),
        (TABLE.replace(",1,,1500", ",1.23457E+15,,1500"), "column 'value': 1.23457E+15 has lost digits"),
        (TABLE.replace(",1,,1500", ",#REF!,,1500"), "#REF! is an error of the spreadsheet"),
        (TABLE.replace(",1,,1500", ",1.250,,1500"), "'1.250' may mean 1250 or a fraction"),
        (TABLE.replace("1500", "1.500").replace("2000", "999"), "1.500 may mean 1500 or a fraction"),
        ("op;value;start (ms);end (ms)\nwrite;1;1.500;2.000\n", "line 2: the time 1.500 may mean 1500 or a fraction"),
        (TABLE.replace("1500", "2001"), "line 2: an operation that ended before it started"),
        (TABLE.replace("1500", ""), "line 2: an operation without a start"),
        (TABLE + "Total,,,,,12500,15000\n", "line 6: an operation without a function: remove rows that are"),
        (TABLE.replace("1,2500", "timeout,2500"), "line 3: the result 'timeout' may say that the operation failed"),
        (
            TABLE.replace("result", "status").replace(",,1,", ",,failed,"),
            "'failed' does not say how the operation ended",
        ),
    ],
)
def test_ambiguous_table_is_rejected_with_the_reason(text: str, message: str) -> None:
    with pytest.raises(HistoryError) as raised:
        load_text(text)
    assert message in str(raised.value)


def test_outcome_comes_from_the_status_or_the_end_time() -> None:
    table = (
        "thread,type,value,outcome,begin,finish\n"
        "1,write,1,OK,1,2\n"
        "1,write,2,fail,3,4\n"
        "2,write,3,timeout,5,9\n"
        "3,write,4,ok,6,7\n"
    )
    assert [(op.f, op.type) for op in load_text(table)] == [
        ("write", "ok"),
        ("write", "fail"),
        ("write", "info"),
        ("write", "ok"),
    ]
    missing_end = "op,value,start,end\nwrite,1,1,2\nwrite,2,3,\n"
    assert [(op.process, op.type) for op in load_text(missing_end)] == [(0, "ok"), (1, "info")]
    cas_results = "op,value,result,start,end\ncas,[1 2],false,1,2\ncas,[1 2],true,3,4\n"
    assert [(op.type, op.result) for op in load_text(cas_results)] == [("ok", False), ("ok", True)]


@pytest.mark.parametrize("null_text", ["", "nil", "None", "NULL", "(nil)"])
def test_null_spellings_are_read_as_none(null_text: str) -> None:
    """redis-cli prints (nil), which EDN would parse as a list."""
    history = load_text(f"client,op,key,result,start,end\na,read,x,{null_text},1,2\na,read,x,5,3,4\n")
    assert [op.result for op in history] == [None, 5]


@pytest.mark.parametrize("name", ["success", "ok"])
def test_success_column_accepts_true_but_not_false(name: str) -> None:
    table = f"client,op,value,{name},start,end\na,write,1,true,1,2\na,write,2,TRUE,3,4\n"
    assert [op.type for op in load_text(table)] == ["ok", "ok"]
    with pytest.raises(HistoryError, match="does not say how the operation ended: expected ok, fail"):
        load_text(table.replace("TRUE", "false"))


def test_keys_are_unicode_normalized() -> None:
    """Spreadsheets write non-breaking spaces, and macOS writes accents as combining characters."""
    text = "op,key,value,start,end\nwrite,p\u00f4le nord,1,1,2\nread,po\u0302le\u00a0nord,1,3,4\n"
    assert len({op.key for op in load_text(text)}) == 1


def test_rows_may_be_events() -> None:
    dated = "op,start,end\nread,2024-01-31 12:00:01.250,2024/01/31 12:00:02\n"
    assert [((op.return_time or 0) - (op.invoke_time or 0)) / 1e9 for op in load_text(dated)] == [0.75]
    text = "time,process,type,f,value\n5,0,invoke,write,1\n7,1,invoke,read,\n8,0,ok,write,1\n9,1,ok,read,nil\n"
    history = load_text(text)
    assert [(op.f, op.type, op.result, op.invoke_time, op.returned) for op in history] == [
        ("write", "ok", 1, 5, 2),
        ("read", "ok", None, 7, 3),
    ]
    with pytest.raises(HistoryError, match="line 3: process 0 invokes read while its write"):
        load_text(text.replace("7,1", "7,0"))


PACKAGE, OFFICE = (f"http://schemas.openxmlformats.org/{name}/2006" for name in ("package", "officeDocument"))
MAIN = "http://schemas.openxmlformats.org/spreadsheetml/2006/main"


def cell_xml(text: str) -> str:
    if text.isdecimal():
        return f"<c><v>{text}</v></c>"
    return f'<c t="inlineStr"><is><t>{text}</t></is></c>'


def build_workbook(*sheets: list[list[str]]) -> bytes:
    """Returns a minimal XLSX file with these sheets."""
    names = ""
    relations = ""
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        for number, rows in enumerate(sheets, 1):
            names += f'<sheet name="S{number}" sheetId="{number}" r:id="r{number}"/>'
            relations += (
                f'<Relationship Id="r{number}" Type="{OFFICE}/relationships/worksheet" Target="s{number}.xml"/>'
            )
            lines = "".join(f"<row>{''.join(map(cell_xml, row))}</row>" for row in rows)
            sheet = f'<worksheet xmlns="{MAIN}"><sheetData>{lines}</sheetData></worksheet>'
            archive.writestr(f"xl/s{number}.xml", sheet)
        book = f'<workbook xmlns="{MAIN}" xmlns:r="{OFFICE}/relationships"><sheets>{names}</sheets></workbook>'
        archive.writestr("xl/workbook.xml", book)
        relationships = f'<Relationships xmlns="{PACKAGE}/relationships">%s</Relationships>'
        archive.writestr("xl/_rels/workbook.xml.rels", relationships % relations)
        document = f'<Relationship Id="r" Type="{OFFICE}/relationships/officeDocument" Target="xl/workbook.xml"/>'
        archive.writestr("_rels/.rels", relationships % document)
        content_type = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet.main+xml"
        part = f'<Override PartName="/xl/workbook.xml" ContentType="{content_type}"/>'
        archive.writestr("[Content_Types].xml", f'<Types xmlns="{PACKAGE}/content-types">{part}</Types>')
    return file.getvalue()


def test_workbook_needs_exactly_one_sheet_with_operations(tmp_path: Path) -> None:
    path = tmp_path / "operations.xlsx"
    path.write_bytes(build_workbook([["Read me"]], [["Our test"], [], *ROWS]))
    assert summarize(load(path)) == EXPECTED
    path.write_bytes(build_workbook(ROWS, ROWS))
    with pytest.raises(HistoryError, match=r"several sheets hold operations \(S1, S2\)"):
        load(path)
    path.write_bytes(build_workbook([["Read me"]]))
    with pytest.raises(HistoryError, match=r"in no sheet \(S1\)"):
        load(path)
    path.write_bytes(build_workbook(ROWS)[:200])
    with pytest.raises(HistoryError, match="not a workbook, or an incomplete one"):
        load(path)


def append_rows(data: bytes, rows: str) -> bytes:
    """Appends rows, given as XML, to the first sheet of a workbook."""
    copy = io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(data)) as original, zipfile.ZipFile(copy, "w") as archive:
        for name in original.namelist():
            text = original.read(name).decode()
            if name == "xl/s1.xml":
                text = text.replace("</sheetData>", f"{rows}</sheetData>")
            archive.writestr(name, text)
    return copy.getvalue()


def test_stray_cell_is_ignored_without_allocating_the_whole_sheet(tmp_path: Path) -> None:
    """The rectangle around these cells has 17 billion cells."""
    path = tmp_path / "operations.xlsx"
    stray = '<row r="1048576"><c r="XFD1048576"><v>1</v></c></row>'
    path.write_bytes(append_rows(build_workbook([["Our test"], [], *ROWS], [["Notes"]]), stray))
    history = load(path)
    assert summarize(history) == EXPECTED
    assert [op.line for op in history] == [4, 5, 6, 7]
    assert [ignored.describe() for ignored in history.ignored] == [
        "text above the column names (line 1)",
        "cells to the right of the table (line 1048576)",
        "sheet 'S2'",
    ]


def test_workbook_rows_keep_their_numbers_below_empty_rows() -> None:
    assert [op.line for op in load_from_bytes(build_workbook([[], [], *ROWS]))] == [4, 5, 6, 7]


def test_oversized_sheet_is_rejected_before_allocation() -> None:
    cell = "<c><v>1</v></c>"
    wide_and_long = f"<row>{cell * 5000}</row>" + f"<row>{cell}</row>" * 5000
    with pytest.raises(HistoryError, match="more than the limit of 20,000,000 cells"):
        load_from_bytes(append_rows(build_workbook(ROWS), wide_and_long))
    repeated = f'<table:table-row table:number-rows-repeated="1000000">{build_ods_cell("1", 1000)}</table:table-row>'
    with pytest.raises(HistoryError, match="limit"):
        load_from_bytes(build_ods(repeated))


def build_ods_cell(text: str, count: int = 1) -> str:
    start = f'<table:table-cell table:number-columns-repeated="{count}" office:value-type="string">'
    return f"{start}<text:p>{text}</text:p></table:table-cell>"


def build_ods(rows: str) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", "<manifest:manifest/>")
        archive.writestr("content.xml", f'<table:table table:name="S1">{rows}</table:table>')
    return file.getvalue()


def test_ods_is_read_like_xlsx() -> None:
    rows = "".join(f"<table:table-row>{''.join(map(build_ods_cell, row))}</table:table-row>" for row in ROWS)
    assert summarize(load_from_bytes(build_ods(rows))) == EXPECTED


def test_xlsx_has_times_but_dates_alone_are_refused(tmp_path: Path) -> None:
    def load_times(start: date, end: date) -> History:
        workbook = openpyxl.Workbook()
        workbook.active.append(["op", "key", "start", "end"])
        workbook.active.append(["read", "a_x002D_b", start, end])
        workbook.save(tmp_path / "history.xlsx")
        return load(tmp_path / "history.xlsx")

    (op,) = load_times(*(datetime.fromisoformat(f"2026-01-31 12:00:0{second}") for second in ("1.250", "2")))
    assert (op.key, op.return_time - op.invoke_time) == ("a-b", 750_000_000)
    with pytest.raises(HistoryError, match="is a date without a time"):
        load_times(date(2026, 1, 30), date(2026, 1, 31))


@pytest.mark.parametrize(
    "never", ["9223372036854775807", "18446744073709551615", "9.22337E+18", "inf", "9007199254740991"]
)
@pytest.mark.parametrize("status", ["", "ok"])
def test_maximum_integer_as_end_time_means_never_returned(never: str, status: str) -> None:
    table = f"op,result,status,start,end\nread,1,{status},1,2\nread,,{status},3,{never}\n"
    assert [(op.type, op.return_time) for op in load_text(table)] == [("ok", 2), ("info", None)]


@pytest.mark.parametrize(
    "times,printed",
    [
        ("1 2 3 4 5 6", "at time 6"),
        ("1000001 1000002 1000003 1000004 1000005 1000006", "at 0.001000006 s"),
        (" ".join(f"2026-01-31T12:00:0{second}.25Z" for second in range(6)), "at 2026-01-31 12:00:05.250"),
    ],
)
def test_explanation_gives_the_line_and_the_time_of_the_row(times: str, printed: str) -> None:
    table = "op,value,start,end\nwrite,1,{},{}\nwrite,2,{},{}\nread,1,{},{}\n".format(*times.split())
    assert f"(line 4) returned 1 {printed}, a stale read" in check(load_text(table), make_model("register")).explanation


def test_data_frame_accepts_column_aliases() -> None:
    pandas = pytest.importorskip("pandas")
    frame = pandas.read_csv(io.StringIO(TABLE))
    assert summarize(History.from_frame(frame)) == EXPECTED


REGISTERS = """client,op,{},value,result,start,end
a,write,r1,1,,1,2
a,write,r2,2,,3,4
b,read,r1,,1,5,6
"""


def test_column_such_as_queue_is_the_key_unless_another_column_is() -> None:
    for name in ("queue", "Topic", "table", "lock"):
        history = load_text(REGISTERS.format(name))
        assert [op.key for op in history] == ["r1", "r2", "r1"]
        assert not any(op.fields for op in history)
    both = load_text(
        REGISTERS.replace("client,", "table,client,").replace("\na,", "\nt,a,").replace("\nb,", "\nt,b,").format("item")
    )
    assert [op.key for op in both] == ["r1", "r2", "r1"]
    assert [op.fields for op in both] == [{"table": "t"}] * 3


def test_check_is_rejected_if_the_verdict_depends_on_an_unknown_column(tmp_path: Path) -> None:
    path = tmp_path / "history.csv"
    path.write_text(REGISTERS.format("name"))
    with pytest.raises(
        HistoryError, match="valid if 'name' tells objects apart, and invalid if it does not: choose with --field"
    ):
        check_file(path, "register")
    keyed = REGISTERS.format("table").replace("client", "key,client").replace("\na", "\nx,a").replace("\nb", "\nx,b")
    path.write_text(keyed)
    with pytest.raises(HistoryError, match=r"valid if 'table' tells objects apart, .* choose with --field"):
        check_file(path, "register")
    path.write_text(keyed.replace("table", "key"))
    with pytest.raises(HistoryError, match="the columns 'key' and 'key' may both be the key"):
        check_file(path, "register")
    path.write_text(REGISTERS.format("server"))
    assert check_file(path, "register").verdict == "invalid"
    path.write_text(REGISTERS.format("name").replace("r1,,1", "r1,,7"))  # No operation wrote 7.
    assert check_file(path, "register").verdict == "invalid"


@pytest.mark.parametrize(
    "stored, result", [(None, "refused"), ("><f>1</f><v>1</v>", 1), (' t="str"><f>1</f><v></v>', None)]
)
def test_formula_needs_its_result(stored, result):
    workbook, saved, edited = openpyxl.Workbook(), io.BytesIO(), io.BytesIO()
    for row in (["process", "f", "result", "start", "end"], [0, "read", "=1", 1, 2]):
        workbook.active.append(row)
    workbook.save(saved)
    with zipfile.ZipFile(saved) as source, zipfile.ZipFile(edited, "w") as target:
        for name in source.namelist():
            text = source.read(name).decode()
            target.writestr(name, re.sub(r"><f>1</f>.*?(?=</c>)", stored, text) if stored else text)
    if stored is None:
        with pytest.raises(HistoryError, match=r"the formula in C2 .* has no result"):
            load_from_bytes(edited.getvalue())
    else:
        assert [op.result for op in load_from_bytes(edited.getvalue())] == [result]
