//! Finds comments and variables that were meant for a shell, but have become part of a name or a path.
//!
//! A shell reads `ORDERS_CLUSTER=orders # production` as `orders`, whereas systemd and `docker run --env-file` pass on the whole line.
//! Replicas that are started in both ways form two services, each with its own leader.

use std::ffi::OsStr;

use super::ReplicaConfig;

impl ReplicaConfig {
    /// The values stay as they are, because a service may already run under them. They are not logged, because a password may be in
    /// the address of the register, in a comment, or in the wrong setting.
    pub(crate) fn warn_if_unexpanded(&self) {
        let secret_file = self.peers_secret_file.as_ref();
        let register_file = self.register_file.as_ref().map(|it| &it.0);
        for (field, value) in [
            ("cluster", Some(OsStr::new(&self.cluster))),
            ("id", self.id.as_ref().map(OsStr::new)),
            ("service", self.service.as_ref().map(OsStr::new)),
            ("register", self.register.as_ref().map(|it| it.0.as_ref())),
            ("register_file", register_file.map(OsStr::new)),
            ("data_dir", Some(self.data_dir.as_os_str())),
            ("tls_dir", self.tls_dir.as_ref().map(OsStr::new)),
            ("peers_secret_file", secret_file.map(OsStr::new)),
        ] {
            let value = value.unwrap_or_default().to_string_lossy();
            if [" #", "\t#", "${"].iter().any(|it| value.contains(it)) {
                tracing::warn!(
                    "{} seems to contain a comment or an unexpanded variable (\" #\" or \"${{\"), which is used as part of the value: \
                     check that every host reads this setting in the same way, because different names or registers give two leaders",
                    self.name(field)
                );
            }
        }
    }
}
