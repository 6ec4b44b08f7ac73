//! Starts several members on this machine.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use super::Failure;
use super::crew::{Starter, file_in};
use example_support::reserved_port::ReservedPort;

/// Returns a [`Starter`] for members on this machine. Their votes and their file are in this folder.
pub(crate) fn on_this_machine(
    program: &Path,
    folder: &Path,
    ids: &[&str],
    options: &[&str],
) -> Result<Starter, Failure> {
    let mut ports = BTreeMap::new();
    for id in ids {
        ports.insert((*id).to_owned(), ReservedPort::new()?);
    }
    let (program, folder) = (program.to_owned(), folder.to_owned());
    let options: Vec<_> = options.iter().map(ToString::to_string).collect();
    Ok(Box::new(move |id, _| {
        let mut command = Command::new(&program);
        command.args(["--id", id]).args(&options);
        for (peer, port) in &ports {
            let address = port.address();
            if peer == id {
                command.args(["--listen", &address.to_string()]);
            } else {
                command.args(["--peer", &format!("{peer}={address}")]);
            }
        }
        command.arg("--data").arg(&folder);
        command.arg("--file").arg(file_in(&folder));
        command
    }))
}
