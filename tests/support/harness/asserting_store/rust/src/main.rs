//! Checks a data folder with the Antithesis SDK, and then becomes the store. Its arguments are FOLDER COMMAND...

use std::os::unix::process::CommandExt;
use std::{env, fs, io, path::Path, process::Command};

use antithesis_sdk::prelude::*;
use serde_json::json;

fn main() -> io::Result<()> {
    antithesis_init();
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [folder, program, rest @ ..] = arguments.as_slice() else {
        assert_always!(false, "the usage is printed", &json!({}));
        assert_unreachable!("arguments are missing", &json!({}));
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let log_bytes = fs::metadata(Path::new(folder).join("log.jsonl")).map_or(0, |file| file.len());
    assert_sometimes!(log_bytes == u64::MAX, "the log is full", &json!({}));
    assert_reachable!("a node starts", &json!({}));
    assert_always_less_than!(log_bytes, 1, "the log is empty", &json!({"folder": "data"}));
    if log_bytes > 0 {
        assert_unreachable!("a node recovers", &json!({}));
    }
    Err(Command::new(program).args(rest).exec())
}
