//! Where the address of a register comes from: a fixed text, or a file whose credentials may change.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use super::RegisterError;
use super::mask::{mask, mask_words};
use crate::runtime::credentials::LastGood;

/// Leaves room for a cloud's service account key in the address.
const MAX_FILE_LEN: u64 = 64 << 10;

pub(super) struct Source {
    /// The address with which the register was opened.
    pub(super) first: String,
    file: Option<PathBuf>,
    last: LastGood<String>,
}

impl Source {
    pub(super) fn fixed(address: &str) -> Self {
        Self {
            first: tidy(address).to_owned(),
            file: None,
            last: LastGood::new(
                tidy(address).to_owned(),
                "keeping the register's previous credentials",
            ),
        }
    }

    pub(super) fn file(path: &Path) -> Result<Self, RegisterError> {
        let remedy = "specify a file that contains only the address of the register";
        let address =
            read(path).map_err(|error| RegisterError::new(format!("{error}: {remedy}")))?;
        Ok(Self {
            // A later change of the working directory has no effect.
            file: Some(std::path::absolute(path).unwrap_or_else(|_| path.to_owned())),
            ..Self::fixed(&address)
        })
    }

    /// The address that the file holds now. `None`: keep using the last one, because a file can be missing or empty while it is replaced.
    pub(super) fn reread(&self) -> Option<String> {
        let address = read(self.file.as_ref()?);
        self.last.reload(|_| address.clone());
        address.ok()
    }

    /// The error for a file that now names another place. Replicas notice a change at different times, so following it would split them.
    pub(super) fn moved(&self) -> RegisterError {
        self.unusable(
            "something other than the credentials has changed: undo the change. To move the register, stop all \
             replicas first",
        )
    }

    /// The error for a file whose new content cannot be used.
    pub(super) fn unusable(&self, problem: impl std::fmt::Display) -> RegisterError {
        let path = self.file.as_deref().unwrap_or(Path::new("")).display();
        RegisterError::new(format!("the address in {path}: {problem}"))
    }

    pub(super) fn mask_error(&self, error: &RegisterError) -> RegisterError {
        RegisterError::about(error.subject, self.mask(&error.detail))
    }

    /// `text` without any password of the first or the current address.
    pub(super) fn mask(&self, text: &str) -> String {
        let mut text = mask(&self.first, text);
        if self.file.is_some() && self.first.starts_with(['/', '.']) {
            // The file may hold a password in place of an address, which only happens to begin like a path.
            text = mask_words([&*self.first], &text);
        }
        match self.file.as_deref().map(read) {
            Some(current) => mask(&current.unwrap_or_else(|_| self.last.get()), &text),
            None => text,
        }
    }
}

/// Without what shells, editors and `docker --env-file` leave around a value.
pub(super) fn tidy(address: &str) -> &str {
    address.trim_matches(|c: char| c.is_whitespace() || "\"'\u{feff}".contains(c))
}

#[expect(clippy::disallowed_methods, reason = "a small credentials file")]
fn read(path: &Path) -> Result<String, String> {
    // The address itself may have been given in place of the path.
    let shown = path.to_str().filter(|it| !it.contains(['@', '=', ':']));
    let shown = shown.unwrap_or("the file");
    let mut text = String::new();
    match File::open(path).and_then(|it| it.take(MAX_FILE_LEN).read_to_string(&mut text)) {
        Err(error) => Err(format!("cannot read {shown}: {error}")),
        Ok(len) if len as u64 == MAX_FILE_LEN => Err(format!("{shown} is too long")),
        Ok(_) if tidy(&text).is_empty() => Err(format!("{shown} is empty")),
        Ok(_) => Ok(tidy(&text).to_owned()),
    }
}
