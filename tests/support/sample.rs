//! Stored samples of every format, in `tests/data`. They are never edited, because nodes and files of earlier releases have
//! these formats.

use std::fs;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

/// The folder of all samples.
pub fn folder() -> PathBuf {
    crate::root().join("tests/data")
}

/// The bytes of a sample. A `.hex` file has them as text, with comments after `#`.
pub fn sample(name: &str) -> Vec<u8> {
    let path = folder().join(name);
    let bytes = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    if !name.ends_with(".hex") {
        return bytes;
    }
    let text = String::from_utf8(bytes).unwrap();
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let bytes = lines.flat_map(str::split_whitespace);
    bytes
        .map(|byte| u8::from_str_radix(byte, 16).unwrap())
        .collect()
}

/// The frames of a conversation with a node of this commit, each with the node that sent it.
pub fn conversation(commit: &str) -> Vec<(u64, Vec<u8>)> {
    let text = sample(&format!("conversations/{commit}.txt"));
    let text = String::from_utf8(text).unwrap();
    let mut frames = Vec::new();
    for line in text.lines() {
        let mut bytes = line.split('#').next().unwrap();
        if let Some((node, rest)) = bytes.split_once(':') {
            frames.push((node.parse().unwrap(), Vec::new()));
            bytes = rest;
        }
        for byte in bytes.split_whitespace() {
            let (_, frame) = frames.last_mut().unwrap();
            frame.push(u8::from_str_radix(byte, 16).unwrap());
        }
    }
    frames
}

/// Checks that today's bytes equal those of the sample. With `STREAMRAFT_NEW_SAMPLES=1`, a missing sample is written.
#[track_caller]
pub fn assert_sample(name: &str, bytes: &[u8]) {
    let path = folder().join(name);
    if std::env::var_os("STREAMRAFT_NEW_SAMPLES").is_some() && !path.exists() {
        let rows = bytes.chunks(16).map(|row| {
            let bytes: Vec<_> = row.iter().map(|byte| format!("{byte:02x}")).collect();
            bytes.join(" ") + "\n"
        });
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, rows.collect::<String>()).unwrap();
    }
    let stored = sample(name);
    assert!(
        stored == bytes,
        "{name}: the format has changed. Nodes and files of earlier releases have the old one: give the new format a new version, \
         keep a reader for the old one, and add a sample.\n stored: {stored:02x?}\n  today: {bytes:02x?}"
    );
}

/// Unpacks the files that programs of this commit have stored.
pub fn unpack(commit: &str, to: &Path) {
    let bytes = sample(&format!("store/{commit}.tar.gz"));
    let mut archive = tar::Archive::new(GzDecoder::new(&*bytes));
    archive.unpack(to).unwrap();
}

/// A frame as it was before the hello of a mesh had version 1.1, which appends the random id of its process. Other frames stay as they are.
#[must_use]
pub fn without_process(mut frame: Vec<u8>) -> Vec<u8> {
    if frame.get(4..7) == Some(b"\xf5sr") {
        let process = frame.split_off(frame.len() - 9);
        assert_eq!((frame[8], process[0]), (0x11, 5));
        let len = u32::try_from(frame.len() - 4).unwrap();
        frame[..4].copy_from_slice(&len.to_be_bytes());
        frame[8] = 0x10;
    }
    frame
}
