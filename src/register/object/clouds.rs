//! The settings of each cloud, and the endpoint that they name.
//!
//! `object_store` panics if a setting does not fit into a request, so each is checked here first. A wrong setting for a way of
//! signing in that is not in use is no error.

use std::fs;

use object_store::aws::AmazonS3ConfigKey as S3;
use object_store::azure::AzureConfigKey as Azure;
use object_store::gcp::GoogleConfigKey as Google;

use super::settings::{Setting, Settings, wrong};
use crate::register::RegisterError;
use crate::runtime::parse_bool;

const EMULATOR_ACCOUNT: &str = "devstoreaccount1";

/// Azure's credentials that need no other server.
const AZURE_KEYS: [Azure; 3] = [Azure::AccessKey, Azure::Token, Azure::SasKey];

pub(super) fn s3(query: &str) -> Result<(Settings, String), RegisterError> {
    let mut settings = Settings::read::<S3>(&["AWS_"], query)?;
    if let Some(bundle) = Setting::variable("AWS_CA_BUNDLE") {
        settings.set("ca_bundle", &bundle.name, &bundle.value);
    }
    // Only `streamraft check` deletes an object. A plain DELETE reports throttling in its status, so it is retried.
    settings.set(S3::DisableBulkDelete, "disable_bulk_delete", "true");
    let endpoint = settings.first(&[S3::S3Endpoint, S3::Endpoint]);
    let has_role = settings.get(S3::AccessKeyId).is_none() && !settings.is_on(S3::SkipSignature);
    if has_role {
        check_role(&settings)?;
    }
    if let Some(region) = settings.first(&[S3::Region, S3::DefaultRegion])
        && (has_role || endpoint.is_none())
    {
        region.check_after("https://s3.", "eu-central-1")?;
    }
    let endpoint = endpoint
        .map_or(Ok("https://s3.amazonaws.com"), Setting::url)?
        .to_owned();
    Ok((settings, endpoint))
}

/// Checks the first source of temporary credentials that is set, in the order of `object_store`.
#[expect(clippy::disallowed_methods, reason = "a small credentials file")]
fn check_role(settings: &Settings) -> Result<(), RegisterError> {
    if settings.get(S3::WebIdentityTokenFile).is_some() && settings.get(S3::RoleArn).is_some() {
        check_url(settings.get(S3::StsEndpoint))
    } else if let Some(path) = settings.get(S3::ContainerCredentialsRelativeUri) {
        path.check_after("http://host:80", "/v2/credentials")
    } else if let Some(url) = settings.get(S3::ContainerCredentialsFullUri)
        && let Some(file) = settings.get(S3::ContainerAuthorizationTokenFile)
    {
        url.url()?;
        let token = fs::read_to_string(&file.value).unwrap_or_default();
        Setting::new(&format!("the file {file}"), &token).check_line()
    } else {
        check_url(settings.get(S3::MetadataEndpoint))
    }
}

pub(super) fn google(query: &str) -> Result<(Settings, String), RegisterError> {
    let mut settings = Settings::read::<Google>(&["SERVICE_ACCOUNT", "GOOGLE_"], query)?;
    // As for S3, a plain DELETE reports throttling in its status.
    settings.set(Google::DisableBulkDelete, "disable_bulk_delete", "true");
    let keys = [
        Google::ServiceAccount,
        Google::ServiceAccountKey,
        Google::ApplicationCredentials,
        Google::BearerToken,
        Google::SkipSignature,
    ];
    let hosts = ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"];
    if settings.first(&keys).is_none() {
        for host in hosts.into_iter().filter_map(Setting::raw_variable) {
            host.check_after("http://", "host:port")?;
        }
    }
    let endpoint = settings.get(Google::BaseUrl);
    let endpoint = endpoint
        .map_or(Ok("https://storage.googleapis.com"), Setting::url)?
        .to_owned();
    Ok((settings, endpoint))
}

/// `container` may name the account, too: `container@account.dfs.core.windows.net`.
pub(super) fn azure(container: &str, query: &str) -> Result<(Settings, String), RegisterError> {
    let mut settings = Settings::read::<Azure>(&["AZURE_", "IDENTITY_ENDPOINT"], query)?;
    let host = container.split_once('@').map(|(_, host)| host);
    if let Some((account, _)) = host.and_then(|host| host.split_once('.')) {
        settings.set(Azure::AccountName, "the account", account);
    }
    add_azure_tools(&mut settings);
    if settings.is_on(Azure::UseEmulator) {
        let url = Setting::raw_variable("AZURITE_BLOB_STORAGE_URL");
        let url = url.map(|url| Setting::new(&url.name, url.value.trim()));
        let url = url
            .as_ref()
            .map_or(Ok("http://127.0.0.1:10000"), Setting::url)?;
        return Ok((settings, url.to_owned()));
    }
    let Some(account) = settings.get(Azure::AccountName) else {
        return Err(wrong(
            "no storage account is set: set AZURE_STORAGE_ACCOUNT, or AZURE_STORAGE_CONNECTION_STRING with \
             `AccountName=`",
        ));
    };
    account.check_after("https://account", "mystorage")?;
    if settings.first(&AZURE_KEYS).is_none() && !settings.is_on(Azure::UseAzureCli) {
        check_identity(&settings)?;
    }
    let endpoint = match (settings.get(Azure::Endpoint), host) {
        (Some(endpoint), _) => endpoint.url()?.to_owned(),
        (None, Some(host)) => format!("https://{}", host.replace(".dfs.", ".blob.")),
        (None, None) if settings.is_on(Azure::UseFabricEndpoint) => {
            format!("https://{}.blob.fabric.microsoft.com", account.value)
        }
        (None, None) => format!("https://{}.blob.core.windows.net", account.value),
    };
    Ok((settings, endpoint))
}

/// Checks the settings of an application's identity, or else those of the machine's.
fn check_identity(settings: &Settings) -> Result<(), RegisterError> {
    check_url(settings.get(Azure::FabricTokenServiceUrl))?;
    let secret = settings.first(&[Azure::ClientSecret, Azure::FederatedTokenFile]);
    if let Some(tenant) = secret.and(settings.get(Azure::AuthorityId)) {
        tenant.check_after("https://host/", "example.onmicrosoft.com")?;
        return check_url(settings.get(Azure::AuthorityHost));
    }
    check_url(settings.get(Azure::MsiEndpoint))?;
    Setting::raw_variable("IDENTITY_HEADER").map_or(Ok(()), |header| header.check_line())
}

fn check_url(setting: Option<&Setting>) -> Result<(), RegisterError> {
    setting.map_or(Ok(()), |setting| setting.url().map(drop))
}

/// Fills gaps with the variables of Azure's own tools.
///
/// A program may keep its data in one account and the register in another. So these variables never move a register whose account
/// is named elsewhere, and never replace credentials that are set. Replicas that used two registers would have two leaders.
fn add_azure_tools(settings: &mut Settings) {
    let mut variables = Settings::default();
    for (key, name) in [
        (Azure::AccountName, "AZURE_STORAGE_ACCOUNT"),
        (Azure::AccessKey, "AZURE_STORAGE_KEY"),
        (Azure::Endpoint, "AZURE_STORAGE_SERVICE_ENDPOINT"),
    ] {
        if let Some(variable) = Setting::variable(name) {
            variables.set(key, name, &variable.value);
        }
    }
    let string = Setting::variable("AZURE_STORAGE_CONNECTION_STRING");
    for tools in string.iter().map(connection_string).chain([variables]) {
        let (named, offered) = (account(settings), account(&tools));
        let identity = settings.first(&[Azure::ClientId, Azure::UseAzureCli, Azure::UseEmulator]);
        let mut keys = match named {
            None => vec![Azure::AccountName, Azure::Endpoint, Azure::UseEmulator],
            Some(_) if identity.is_none() && offered.or(named) == named => Vec::new(),
            Some(_) => continue,
        };
        if settings.first(&AZURE_KEYS).is_none() {
            keys.extend(AZURE_KEYS);
        }
        for key in keys {
            if let (None, Some(setting)) = (settings.get(key), tools.get(key)) {
                settings.set(key, &setting.name, &setting.value);
            }
        }
    }
}

fn account(settings: &Settings) -> Option<&str> {
    let named = settings.get(Azure::AccountName).map(|name| &*name.value);
    named.or(settings
        .is_on(Azure::UseEmulator)
        .then_some(EMULATOR_ACCOUNT))
}

/// The settings in `AccountName=shop;AccountKey=..`.
fn connection_string(string: &Setting) -> Settings {
    let part = |name: &str| {
        let mut parts = string
            .value
            .split(';')
            .filter_map(|part| part.split_once('='));
        let found = parts.find(|(key, _)| key.trim().eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.trim().to_owned())
    };
    let endpoint = part("BlobEndpoint").or_else(|| {
        let scheme = part("DefaultEndpointsProtocol").unwrap_or_else(|| "https".to_owned());
        let (account, suffix) = (part("AccountName")?, part("EndpointSuffix")?);
        Some(format!("{scheme}://{account}.blob.{suffix}"))
    });
    // A string with a signature names the account only in its endpoint: in the host, or for an emulator in the path.
    let account = part("AccountName").or_else(|| {
        let url = reqwest::Url::parse(endpoint.as_ref()?).ok()?;
        let path = url.path_segments()?.find(|segment| !segment.is_empty());
        path.or(url.host_str()?.split('.').next())
            .map(str::to_owned)
    });
    let emulator = part("UseDevelopmentStorage").filter(|value| parse_bool(value) == Some(true));
    let mut settings = Settings::default();
    for (key, value) in [
        (Azure::AccountName, account),
        (Azure::AccessKey, part("AccountKey")),
        (Azure::SasKey, part("SharedAccessSignature")),
        (Azure::Endpoint, endpoint),
        (Azure::UseEmulator, emulator),
    ] {
        if let Some(value) = value {
            let name = format!("a part of {}", string.name);
            settings.set(
                key,
                &name,
                value.trim_end_matches(|c| c == '/' && key == Azure::Endpoint),
            );
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_string_from_the_portal_names_account_and_endpoint() {
        for string in [
            "DefaultEndpointsProtocol=https;AccountName=shop;AccountKey=YQ==;EndpointSuffix=example",
            "BlobEndpoint=https://shop.blob.example/;SharedAccessSignature=sv=1&sig=2",
        ] {
            let settings = connection_string(&Setting::new("", string));
            assert_eq!(account(&settings), Some("shop"));
            let endpoint = settings.get(Azure::Endpoint).unwrap();
            assert_eq!(endpoint.value, "https://shop.blob.example");
        }
    }
}
