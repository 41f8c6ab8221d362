// Three bugs that share a helper, a logger and the start of a thread. The argument chooses one.
mod logger {
    pub fn write_line<T: std::fmt::Display, U: std::fmt::Display>(text: T, value: U) { panic!("{} at {}", text, value) }
    #[inline(never)]
    pub fn fatal(text: &str, value: usize) { write_line(text, value) }
}

// Once it is inlined, the optimizer merges the three calls of the logger.
#[cfg_attr(not(merged), inline(never))]
fn must(ok: bool, value: usize) { if !ok { logger::fatal("an invariant is broken", value) } }

fn load(n: usize) { must(n < 1, n); println!("loaded") }
fn apply(n: usize) { must(n > 7, n + 1); println!("applied") }
fn compact(n: usize) { must(n == 5, n * 3); println!("compacted") }

fn work(bug: &str, n: usize) {
    match bug {
        "load" => load(n),
        "apply" => apply(n),
        _ => compact(n),
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let _ = std::thread::spawn(move || work(&arguments[1], arguments.len())).join();
    std::process::exit(101)
}
