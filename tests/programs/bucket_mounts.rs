//! Backups to an `rclone mount`, which uploads a file when it is closed, and defers the rename of
//! an open file. Each test runs again in a mount namespace, where a small tmpfs is the bucket.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};

use futures::future::try_join_all;
use streamraft::replicated::{BackupInfo, ReplicatedHandle, StateMachine};
use support::folder::Folder;
use support::process::Process;
use support::program::{INSIDE, own_test};
use support::{can_unshare, skip, until};

use crate::kv::node::{Node, PROGRAM};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Text(String);

impl StateMachine for Text {
    type Command = usize;
    type Answer = ();

    fn apply(&mut self, len: usize, _rules: u32) {
        self.0 = "x".repeat(len);
    }
}

fn succeeds(script: &str) -> bool {
    let output = Command::new("sh").args(["-c", script]).output();
    output.is_ok_and(|it| it.status.success())
}

struct Bucket {
    storage: PathBuf,
    mount: PathBuf,
    _rclone: Process,
}

impl Bucket {
    /// Runs the calling test again in a mount namespace. Returns the bucket only in that process.
    fn mount() -> Option<Self> {
        let Some(folder) = env::var_os(INSIDE).map(PathBuf::from) else {
            run_in_namespace();
            return None;
        };
        env::set_current_dir(&folder).unwrap();
        assert!(succeeds(
            "mkdir storage mount && mount -t tmpfs -o size=16m none storage"
        ));
        let arguments = ["mount", "--config=/dev/null", "storage", "mount"];
        let rclone = Process::start(Command::new("rclone").args(arguments));
        until(|| succeeds("mountpoint -q mount"));
        Some(Self {
            storage: folder.join("storage"),
            mount: folder.join("mount"),
            _rclone: rclone,
        })
    }

    /// Makes the storage refuse every upload.
    fn fill(&self) {
        fs::write(self.storage.join("ballast"), vec![0; 17 << 20]).unwrap_err();
    }

    /// The names of the files that have reached the storage.
    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.storage).unwrap();
        let name = |it: fs::DirEntry| it.file_name().into_string().unwrap();
        let mut names: Vec<_> = entries.map(|it| name(it.unwrap())).collect();
        names.sort();
        names
    }

    fn stored(&self, name: &str) -> Vec<u8> {
        fs::read(self.storage.join(name)).unwrap()
    }
}

fn run_in_namespace() {
    if !succeeds("rclone version && fusermount3 --version && : <> /dev/fuse") {
        let reason = "it needs the packages `rclone` and `fuse3`, and access to /dev/fuse";
        return skip("rclone", reason);
    }
    if !can_unshare("-rm true") {
        return;
    }
    let (thread, folder) = (thread::current(), Folder::new());
    let (_, test) = thread.name().unwrap().rsplit_once("::").unwrap();
    let own = own_test(module_path!(), test);
    let mut command = Command::new("unshare");
    command.arg("-rm").arg(own.get_program());
    command.args(own.get_args()).env(INSIDE, &*folder);
    let output = command.output().unwrap();
    let [out, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    let has_passed = output.status.success() && out.contains("1 passed");
    assert!(has_passed, "{out}{errors}");
}

fn assert_names_the_storage(error: &str, file: &Path) {
    let has_file = error.contains(file.to_str().unwrap());
    assert!(has_file && error.contains("the storage may"), "{error}");
}

#[tokio::test]
async fn a_backup_fails_if_its_upload_is_refused() {
    let Some(bucket) = Bucket::mount() else {
        return;
    };
    let text = ReplicatedHandle::<Text>::in_memory().await.unwrap();
    let [old, new] = ["old", "new"].map(|it| bucket.mount.join(it));
    text.write(10).await.unwrap();
    text.backup(&old).await.unwrap();
    let before = bucket.stored("old");
    bucket.fill();
    // The upload of a small file fails when it is closed, and that of a large one during a write.
    for len in [20_000, 8 << 20] {
        text.write(len).await.unwrap();
        for (result, file) in [
            (text.backup(&new).await, &new),
            (text.backup_stale(&new).await, &new),
            (text.backup(&old).await, &old),
        ] {
            assert_names_the_storage(&result.unwrap_err().to_string(), file);
        }
        assert!(!bucket.storage.join("new").exists());
        assert_eq!(bucket.stored("old"), before);
    }
}

#[tokio::test]
async fn concurrent_backups_are_all_uploaded() {
    let Some(bucket) = Bucket::mount() else {
        return;
    };
    let text = ReplicatedHandle::<Text>::in_memory().await.unwrap();
    text.write(500_000).await.unwrap();
    text.backup("local").await.unwrap();
    // Each backup has its own time, so the bytes differ. Reading a file verifies its checksum.
    let describe = |file: &Path| {
        BackupInfo::read(file)
            .map(|it| (it.index, it.size))
            .unwrap()
    };
    let expected = describe(Path::new("local"));
    for _ in 0..3 {
        let backups = ["a", "a", "b", "c"].map(|it| text.backup(bucket.mount.join(it)));
        try_join_all(backups).await.unwrap();
        assert_eq!(bucket.files(), ["a", "b", "c"]);
        let is_complete = |name: &String| describe(&bucket.storage.join(name)) == expected;
        assert!(bucket.files().iter().all(is_complete));
    }
}

#[test]
fn a_backup_of_kv_fails_if_its_upload_is_refused() {
    // If the example must be built, that happens outside the namespace.
    let program = &*PROGRAM;
    let Some(bucket) = Bucket::mount() else {
        return;
    };
    let (data, file) = (Folder::new(), bucket.mount.join("old"));
    let node = Node::alone(&data, &[]);
    let mut backup = Command::new(program);
    backup.arg("backup").arg(&file);
    backup.args(["--at", &node.http.to_string()]);
    assert!(backup.status().unwrap().success());
    let before = bucket.stored("old");
    bucket.fill();
    let output = backup.output().unwrap();
    assert!(!output.status.success(), "{output:?}");
    assert_names_the_storage(&String::from_utf8_lossy(&output.stderr), &file);
    assert_eq!(bucket.stored("old"), before);
}
