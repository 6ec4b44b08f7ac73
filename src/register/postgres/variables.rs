//! The protection that libpq's environment variables demand.
//!
//! `psql` takes options from the environment if the address lacks them, so an operator relies on them. Only demands count here: a
//! variable may be meant for another server, so it never takes protection away. `PGHOST`, `PGPORT`, `PGDATABASE` and `PGOPTIONS` are
//! never read, because they would move the register of a running service.

use super::settings::plain;

/// The options of an address that a variable can supply.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Protection {
    pub(super) sslmode: Option<String>,
    pub(super) sslrootcert: Option<String>,
    pub(super) channel_binding: Option<String>,
}

impl Protection {
    /// Fills in the options that the address lacks. Returns the source of each, for errors.
    ///
    /// `get` looks up a variable that is not empty, and `exists` a file.
    pub(super) fn complete(
        &mut self,
        get: impl Fn(&str) -> Option<String>,
        exists: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, String> {
        let mut sources = Vec::new();
        let mut usual_roots = None;
        if self.sslmode.is_none() {
            refuse_unsupported(&get)?;
            if let Some((source, mode)) = demanded_mode(&get) {
                sources.push(source);
                self.sslmode = Some(mode);
                // Whoever sets the mode in a variable has the CA where libpq looks for it.
                let usual = get("HOME").map(|home| home + "/.postgresql/root.crt");
                usual_roots = usual.filter(|it| exists(it));
            }
        }
        let mode = plain(self.sslmode.as_deref().unwrap_or_default());
        // Under `require`, libpq ignores a missing file. Under `prefer`, it goes on without TLS if the check fails.
        let counts = |roots: &String| match &*mode {
            "verifyca" | "verifyfull" => true,
            "require" => roots == "system" || exists(roots),
            "" => roots == "system",
            _ => false,
        };
        if self.sslrootcert.is_none() {
            let named = get("PGSSLROOTCERT").map(|it| (format!("PGSSLROOTCERT={it}"), it));
            let roots = named.or(usual_roots.map(|it| (it.clone(), it)));
            if let Some((source, roots)) = roots.filter(|(_, it)| counts(it)) {
                sources.push(source);
                self.sslrootcert = Some(roots);
            } else if mode == "verifyca" && !sources.is_empty() {
                // libpq would refuse. Anybody can get some certificate from a public CA, so the name in it must count.
                self.sslrootcert = Some("system".to_owned());
            }
        }
        if self.channel_binding.is_none()
            && get("PGCHANNELBINDING").is_some_and(|it| plain(&it) == "require")
        {
            sources.push("PGCHANNELBINDING=require".to_owned());
            self.channel_binding = Some("require".to_owned());
        }
        Ok(sources)
    }
}

/// The variable as it is set, and its mode. An unknown mode counts, so that it is refused.
fn demanded_mode(get: impl Fn(&str) -> Option<String>) -> Option<(String, String)> {
    let Some(mode) = get("PGSSLMODE") else {
        let legacy = get("PGREQUIRESSL").filter(|it| it.starts_with('1'));
        return legacy.map(|it| (format!("PGREQUIRESSL={it}"), "require".to_owned()));
    };
    let is_weak = matches!(
        &*plain(&mode),
        "disable" | "false" | "no" | "off" | "0" | "allow" | "prefer"
    );
    (!is_weak).then(|| (format!("PGSSLMODE={mode}"), mode))
}

fn refuse_unsupported(get: impl Fn(&str) -> Option<String>) -> Result<(), String> {
    let is_demand =
        |name: &&str| get(name).is_some_and(|it| *name != "PGGSSENCMODE" || it == "require");
    let names = ["PGSSLCRL", "PGSSLCRLDIR", "PGREQUIREAUTH", "PGGSSENCMODE"];
    names.into_iter().find(is_demand).map_or(Ok(()), |name| {
        Err(format!(
            "{name} is not supported: remove it, or add sslmode=verify-full to the address to connect without it"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The mode, the CA and the channel binding, with `-` for none.
    fn options(text: &str) -> Protection {
        let mut words = text.split(' ').map(|it| (it != "-").then(|| it.to_owned()));
        let [sslmode, sslrootcert, channel_binding] = [(); 3].map(|()| words.next().flatten());
        Protection {
            sslmode,
            sslrootcert,
            channel_binding,
        }
    }

    #[test]
    fn a_variable_only_adds_protection_where_the_address_is_silent() {
        for (address, variables, expected) in [
            ("-", "PGHOST=other", Ok("-")),
            ("-", "PGSSLMODE=require", Ok("require")),
            ("-", "PGREQUIRESSL=1", Ok("require")),
            ("-", "PGREQUIRESSL=0", Ok("-")),
            ("-", "PGSSLMODE=prefer PGREQUIRESSL=1", Ok("-")),
            ("-", "PGSSLMODE=disable", Ok("-")),
            ("-", "PGSSLMODE=Off", Ok("-")),
            ("-", "PGSSLMODE=requier", Ok("requier")),
            ("disable", "PGSSLMODE=verify-full", Ok("disable")),
            ("-", "PGSSLROOTCERT=/ca", Ok("-")),
            ("-", "PGSSLROOTCERT=system", Ok("- system")),
            ("require", "PGSSLROOTCERT=/ca", Ok("require /ca")),
            ("require", "PGSSLROOTCERT=missing", Ok("require")),
            (
                "verify-full",
                "PGSSLROOTCERT=missing",
                Ok("verify-full missing"),
            ),
            (
                "verify-full /own",
                "PGSSLROOTCERT=/ca",
                Ok("verify-full /own"),
            ),
            ("verify-full", "HOME=/me", Ok("verify-full")),
            ("verify-ca", "", Ok("verify-ca")),
            (
                "-",
                "PGSSLMODE=verify-ca HOME=/me",
                Ok("verify-ca /me/.postgresql/root.crt"),
            ),
            (
                "-",
                "PGSSLMODE=verify-ca HOME=missing",
                Ok("verify-ca system"),
            ),
            ("-", "PGCHANNELBINDING=require", Ok("- - require")),
            ("-", "PGCHANNELBINDING=disable", Ok("-")),
            ("- - prefer", "PGCHANNELBINDING=require", Ok("- - prefer")),
            ("-", "PGGSSENCMODE=disable", Ok("-")),
            ("-", "PGGSSENCMODE=require", Err("PGGSSENCMODE")),
            ("-", "PGSSLCRL=/list", Err("PGSSLCRL")),
            ("require", "PGSSLCRL=/list", Ok("require")),
        ] {
            let get = |name: &str| {
                let mut all = variables.split(' ').filter_map(|it| it.split_once('='));
                all.find(|it| it.0 == name).map(|it| it.1.to_owned())
            };
            let mut found = options(address);
            match (found.complete(get, |path| path.starts_with('/')), expected) {
                (Ok(sources), Ok(expected)) => {
                    assert_eq!(found, options(expected), "{address}, {variables}");
                    assert_eq!(sources.is_empty(), address == expected, "{variables}");
                }
                (Err(error), Err(name)) => assert!(error.starts_with(name), "{error}"),
                (found, _) => panic!("{address}, {variables}: {found:?}"),
            }
        }
    }
}
