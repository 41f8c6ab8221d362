// Crashes in the way of its first argument, in the function of its second.
struct Log(Vec<u32>);

impl Log {
    // FUNCTION
    fn NAME(&self, way: &str) {
        match way {
            "unwrap" => println!("{}", self.0.first().unwrap()),
            "index" => println!("{}", self.0[way.len()]),
            "assert-eq" => assert_eq!(std::process::id(), 0),
            "assert" => assert!(self.0.len() > 1),
            "io" => drop(std::fs::File::open("/missing/wal").unwrap()),
            "thread" => std::thread::spawn(|| panic!("no entry")).join().unwrap(),
            _ => {}
        }
    }
    // END
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    if arguments[2] == "load" {
        Log(vec![]).load(&arguments[1]);
    }
    Log(vec![]).apply(&arguments[1]);
}
