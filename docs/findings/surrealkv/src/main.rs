//! Cuts the last record of SurrealKV's WAL short, as a crash during an append does, and opens the database again.

use std::path::Path;
use std::sync::Arc;
use std::{env, fs, process};

use surrealkv::{CipherPreference, Durability, Options, SoftwareKeyManager, Tree, TreeBuilder, WalRecoveryMode};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const PAGE_BYTES: u64 = 4096;

fn open_tree(path: &Path, mode: WalRecoveryMode) -> Result<Tree> {
    let options = Options::default().with_wal_recovery_mode(mode);
    let mut builder = TreeBuilder::with_options(options).with_path(path.into());
    if path.ends_with("encrypted") {
        let keys = SoftwareKeyManager::from_hex(&"5a".repeat(32))?;
        builder = builder.with_encryption(Arc::new(keys), CipherPreference::Auto);
    }
    Ok(builder.build()?)
}

async fn write_and_exit(path: &Path) -> Result<()> {
    let tree = open_tree(path, WalRecoveryMode::default())?;
    for (key, size, durability) in [("synced", 10, Durability::Immediate), ("unsynced", 6000, Durability::Eventual)] {
        let mut transaction = tree.begin()?;
        transaction.set_durability(durability);
        transaction.set(key.as_bytes(), &vec![b'x'; size][..])?;
        transaction.commit().await?;
    }
    process::exit(0) // Closing the tree would flush the memtable.
}

async fn run() -> Result<()> {
    if let Some(path) = env::args().nth(1) {
        return write_and_exit(Path::new(&path)).await;
    }
    let folder = env::temp_dir().join(format!("torn-tail-{}", process::id()));
    for (name, mode) in [
        ("plain", WalRecoveryMode::default()),
        ("encrypted", WalRecoveryMode::default()),
        ("encrypted", WalRecoveryMode::SalvageValidPrefix),
    ] {
        let path = folder.join(name);
        assert!(process::Command::new(env::current_exe()?).arg(&path).status()?.success());
        let segments = fs::read_dir(path.join("wal"))?.flatten().map(|entry| entry.path());
        let wal = fs::File::options().write(true).open(segments.max().ok_or("no WAL segment")?)?;
        assert!(wal.metadata()?.len() > PAGE_BYTES);
        wal.set_len(PAGE_BYTES)?;
        match open_tree(&path, mode) {
            Ok(tree) => {
                assert!(tree.begin()?.get("synced".as_bytes())?.is_some());
                println!("{name}, {mode:?}: opens with the synced commit");
                tree.close().await?;
            }
            Err(error) => println!("{name}, {mode:?}: {error}"),
        }
        fs::remove_dir_all(&folder)?;
    }
    Ok(())
}

fn main() -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(run())
}
