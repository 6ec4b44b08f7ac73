//! Recognizes a text that only says where the secret is. All nodes would agree on it, and anybody who reads the manifest would know it.
//!
//! A password generator can produce any short prefix: one password in 10,000 begins with `${`. So a form counts only if it has a long
//! marker, or if the whole text follows its syntax.

/// How the references of secret stores begin, in lower case.
const STORES: [&str; 12] = [
    "@microsoft.keyvault(",
    "@microsoft.appconfiguration(",
    "arn:aws",
    "op://",
    "vault:",
    "ssm:/",
    "file:/",
    "secretref:",
    "keyvaultref:",
    "<path:",
    "$env:",
    "enc[aes",
];

/// The brackets in which shells, Kubernetes and templates expect a name.
const BRACKETS: [(&str, &str); 7] = [
    ("${", "}"),
    ("$(", ")"),
    ("${{", "}}"),
    ("{{", "}}"),
    ("#{", "}"),
    ("#{", "}#"),
    ("((", "))"),
];

pub(super) fn is_reference(text: &str) -> bool {
    // `${peers.secret}`, `{{resolve:ssm:peers}}`, `${op://shop/peers/password}`
    let mut bracketed = BRACKETS.iter().filter_map(|it| between(text, *it));
    bracketed.any(|it| consists_of(it, "-_./:#?=|[]<+$") || is_bare_reference(it))
        || is_bare_reference(text)
        || contains_variable(text)
}

fn is_bare_reference(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    STORES.iter().any(|it| lower.starts_with(it))
        || ["/secret/", "/secrets/"]
            .iter()
            .any(|it| lower.contains(it))
        || is_url(text)
        || is_bare_variable(text)
}

/// Base64 can begin with a slash too, but has capitals.
pub(super) fn is_path(text: &str) -> bool {
    let is_rooted = ["/", "./", "../", "~/"]
        .iter()
        .any(|it| text.starts_with(it));
    is_rooted && !text.contains(char::is_uppercase) && consists_of(text, "-_./@~${}")
}

/// Whether the text has only letters, digits and these symbols.
fn consists_of(text: &str, symbols: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_alphanumeric() || symbols.contains(c))
}

fn between<'a>(text: &'a str, (open, close): (&str, &str)) -> Option<&'a str> {
    text.strip_prefix(open)?.strip_suffix(close)
}

/// `sm://shop/peers`, `ref+awsssm://shop/peers?region=eu-west-1`
fn is_url(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, rest)| {
        let is_scheme = |c: char| c.is_ascii_lowercase() || "+-23".contains(c);
        scheme.len() >= 2 && scheme.chars().all(is_scheme) && consists_of(rest, "-_./:#?=&")
    })
}

/// `$PEERS_SECRET`, `%PEERS_SECRET%`, `<your-secret>`
fn is_bare_variable(text: &str) -> bool {
    let forms = [("$", ""), ("%", "%"), ("<", ">"), ("__", "__")];
    let mut names = forms.into_iter().filter_map(|it| between(text, it));
    names.any(|name| {
        let is_constant = name.matches('_').count() >= 2 && !name.contains(char::is_lowercase);
        consists_of(name, "-_") && (is_constant || name.to_ascii_lowercase().contains("secret"))
    })
}

/// `orders-${STAGE}-${PEERS_SECRET}`
fn contains_variable(text: &str) -> bool {
    let is_name =
        |it: &str| it.len() >= 5 && it.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    // Random letters switch to capitals within a word.
    let switches = |[a, b]: &[u8; 2]| a.is_ascii_lowercase() && b.is_ascii_uppercase();
    if text.as_bytes().array_windows().any(switches) {
        return false;
    }
    BRACKETS[..2].iter().any(|(open, close)| {
        let mut names = text
            .split(open)
            .skip(1)
            .filter_map(|it| it.split_once(close));
        names.any(|(name, _)| is_name(name))
            && consists_of(&text.replace(open, "").replace(close, ""), "-_./:")
    })
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn the_forms_of_stores_and_templates_are_references() {
        for text in [
            "@Microsoft.KeyVault(SecretUri=https://shop.vault.azure.net/keys/peers)",
            "op://Production/orders/password",
            "vault:kv/orders#peers",
            "arn:aws-cn:ssm:cn-north-1:123456789012:parameter/peers",
            "projects/123456789012/secrets/Peers/versions/latest",
            "/Run/Secrets/Peers",
            "ref+awsssm://shop/Peers?region=eu-west-1",
            "bws://0b5c9f2e-7a41-4d3b-9c68-1e2f3a4b5c6d",
            "ENC[AES256_GCM",
            "<path:kv/data/orders#peers>",
            "$ORDERS_E2E_K8S_PEERS_KEY",
            "$orders_peers_secret",
            "%ORDERS_PEERS_KEY%",
            "<paste-your-secret-here>",
            "${ORDERS_KEY:-changeme}",
            "${ORDERS_KEY:?required}",
            "${ORDERS_KEY:=changeme}",
            "${random_password.peers[0].result}",
            "$(</etc/orders/peers.key)",
            "{{.Values.orders.peersKey|quote}}",
            "$(ORDERS_KEY)",
            "#{ORDERS_KEY}#",
            "${{env.ordersKey}}",
            "{{.Values.orders.peersKey}}",
            "{{resolve:ssm:peers}}",
            "${@Microsoft.KeyVault(VaultName=shop)}",
            "orders-${STAGE}-${KEY}",
        ] {
            assert!(is_reference(text), "{text}");
        }
    }

    #[test]
    fn random_secrets_are_no_references() {
        let (lower, digits) = ("abcdefghijklmnopqrstuvwxyz", "0123456789");
        let upper = lower.to_uppercase();
        let mut random = rand::rngs::Xoshiro256PlusPlus::seed_from_u64(1);
        for alphabet in [
            format!("{digits}abcdef"),
            format!("{lower}{upper}{digits}+/"),
            format!("{lower}{upper}{digits}-_"),
            format!("{lower}{upper}{digits}!@#$%^&*"),
            format!("{lower}{upper}{digits}!@#$%^&*()"),
            format!("{lower}{digits}!@#$%^&*(-_=+)"),
            format!("{lower}{upper}{digits}!@#$%&*()-_=+[]{{}}<>:?"),
            String::from_iter('!'..='~'),
        ] {
            let alphabet = alphabet.as_bytes();
            for _ in 0..10_000 {
                let pick = |_| alphabet[random.next_u32() as usize % alphabet.len()] as char;
                let secret = String::from_iter((0..32).map(pick));
                assert!(!is_reference(&secret) && !is_path(&secret), "{secret}");
            }
        }
    }

    #[test]
    fn passphrases_and_near_misses_are_no_references() {
        for text in [
            "D38doUO)i7ttlhkljsBd$(GUWQL)jIot",
            "correct-horse-battery-staple-secret",
            "Correct:Horse:Battery:Staple:Vault",
            "$$12$correct$HORSE$battery$STAPLE$34$$",
        ] {
            assert!(!is_reference(text), "{text}");
        }
    }
}
