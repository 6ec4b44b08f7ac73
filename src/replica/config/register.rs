//! The settings that name a register. An address can hold a password, so `Debug` hides it.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{ReplicaConfig, ReplicaError, invalid_setting};
use crate::register::{Opened, open};

/// A value that serde writes as it is, so that saved settings still work, and that `Debug` leaves out.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Hidden<T>(pub(super) T);

impl<T> fmt::Debug for Hidden<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

impl ReplicaConfig {
    /// Sets a file from which the address of the register is read. [`Opened::from_file`] rereads the file for new
    /// connections, so the credentials in it can be rotated while the replica runs.
    ///
    /// ```
    /// use streamraft::ReplicaConfig;
    ///
    /// let config = ReplicaConfig::named("orders").register_file("/run/secrets/database-url");
    /// ```
    pub fn register_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.register_file = Some(Hidden(file.into()));
        self
    }

    /// The setting that names a register, if there is one.
    pub(crate) fn register_field(&self) -> Option<&'static str> {
        let file = self.register_file.as_ref().map(|_| "register_file");
        file.or(self.register.as_ref().map(|_| "register"))
    }

    /// The register that the settings name.
    pub(crate) fn open_register(&self) -> Result<Option<Opened>, ReplicaError> {
        let name = self.service_name();
        let setting = self.name(self.register_field().unwrap_or_default());
        let opened = match (&self.register, &self.register_file) {
            (None, None) => return Ok(None),
            (Some(Hidden(address)), None) => open(address, name),
            (None, Some(Hidden(file))) => Opened::from_file(file, name),
            (Some(_), Some(_)) => {
                let problem = format!(
                    "{} is also set: remove one of the two",
                    self.name("register")
                );
                return Err(invalid_setting(setting, problem));
            }
        };
        let opened = opened.map_err(|error| match error.variable {
            Some(variable) => invalid_setting(variable.to_owned(), error.detail),
            None => invalid_setting(setting, error.to_string()),
        })?;
        Ok(Some(opened))
    }
}
