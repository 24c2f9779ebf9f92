//! Checks the `AWS_*` settings before the S3 library gets them. It panics at many wrong values.

use std::fmt;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{Certificate, ClientConfigKey as Client, ClientOptions};
use reqwest::Url;

use crate::error::BackupError;

/// Session tokens, the longest values, have a few KiB.
const MAX_VALUE_BYTES: usize = 16 << 10;
const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
const METADATA_DISABLED: &str = "AWS_EC2_METADATA_DISABLED";

/// The settings for S3, as pairs such as `("AWS_ACCESS_KEY_ID", …)`. Unknown names, empty values and
/// blanks around values are ignored.
#[derive(Clone, Default)]
pub struct Credentials(pub Vec<(String, String)>);

/// Never prints the secrets.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

impl Credentials {
    fn given(&self) -> impl Iterator<Item = (&str, &str)> {
        let trimmed = self.0.iter().map(|(name, value)| (name.as_str(), quorate_text::trim(value)));
        trimmed.filter(|(_, value)| !value.is_empty())
    }

    fn get(&self, wanted: &str) -> Option<&str> {
        self.given().filter(|(name, _)| name.eq_ignore_ascii_case(wanted)).last().map(|(_, value)| value)
    }

    /// Removes the secrets from a message. S3 quotes parts of a request in some errors.
    pub(crate) fn redact(&self, text: String) -> String {
        let is_secret =
            |name| matches!(key(name), Some(Key::SecretAccessKey | Key::Token | Key::Encryption(_)));
        // Shorter values are no real secrets, and may be words of the message.
        let secrets = self.given().filter(|(name, value)| is_secret(name) && value.len() >= 16);
        secrets.fold(text, |text, (_, secret)| text.replace(secret, "[redacted]"))
    }

    /// Returns the name of the setting whose value the library's `message` quotes.
    pub(crate) fn quoted_in(&self, message: &str) -> Option<&str> {
        self.given().find(|(_, value)| message.contains(&format!("\"{value}\""))).map(|(name, _)| name)
    }

    /// Applies the settings to `options`. Reads files, but sends no request.
    pub(crate) fn builder(&self, mut options: ClientOptions) -> Result<AmazonS3Builder, BackupError> {
        if let Some(file) = self.get(CA_BUNDLE) {
            let certificates = certificates(file).map_err(|problem| wrong(CA_BUNDLE, problem))?;
            options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
        }
        let mut builder = AmazonS3Builder::new().with_client_options(options);
        for (name, value) in self.given() {
            let Some(key) = key(name) else { continue };
            builder = builder.with_config(key, checked(key, value).map_err(|problem| wrong(name, problem))?);
        }
        let endpoint =
            builder.get_config_value(&Key::S3Endpoint).or(builder.get_config_value(&Key::Endpoint));
        if endpoint.is_some_and(|url| url.starts_with("http://"))
            && !is_on(&builder, Key::Client(Client::AllowHttp))
        {
            return Err(wrong("AWS_ALLOW_HTTP", "must be `true` for an endpoint that begins with http://"));
        }
        let disabled = self.get(METADATA_DISABLED).map_or(Some(false), switch);
        if disabled.ok_or_else(|| wrong(METADATA_DISABLED, "must be `true` or `false`"))?
            && asks_metadata_service(&builder)
        {
            let problem = "is true, and there are no other credentials: set AWS_ACCESS_KEY_ID and \
                           AWS_SECRET_ACCESS_KEY";
            return Err(wrong(METADATA_DISABLED, problem));
        }
        Ok(builder)
    }
}

/// Whether the library has no other source of credentials than the machine's IAM role.
pub(crate) fn asks_metadata_service(builder: &AmazonS3Builder) -> bool {
    let sources: [&[Key]; 5] = [
        &[Key::AccessKeyId],
        &[Key::SecretAccessKey],
        &[Key::WebIdentityTokenFile, Key::RoleArn],
        &[Key::ContainerCredentialsRelativeUri],
        &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
    ];
    let is_given = |keys: &[Key]| keys.iter().all(|key| builder.get_config_value(key).is_some());
    !sources.into_iter().any(is_given) && !is_on(builder, Key::SkipSignature)
}

pub(crate) fn wrong(name: &str, problem: impl Into<String>) -> BackupError {
    BackupError::Setting { name: name.to_owned(), problem: problem.into() }
}

fn key(name: &str) -> Option<Key> {
    match name.to_ascii_lowercase().as_str() {
        "aws_ec2_metadata_service_endpoint" => Some(Key::MetadataEndpoint),
        name => name.parse().ok(),
    }
}

fn is_on(builder: &AmazonS3Builder, key: Key) -> bool {
    builder.get_config_value(&key).and_then(|value| switch(&value)) == Some(true)
}

/// Parses a boolean as the library does.
fn switch(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "1" | "on" | "yes" | "y" => Some(true),
        "false" | "0" | "off" | "no" | "n" => Some(false),
        _ => None,
    }
}

/// Whether the text can be a part of a host name and of a path, as buckets and regions are.
pub(crate) fn is_label(text: &str) -> bool {
    text.len() <= 255
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// Returns the value for the library, or what is wrong with it. The error never quotes a secret.
fn checked(key: Key, value: &str) -> Result<String, String> {
    let only_if =
        |is_valid: bool, problem: &str| if is_valid { Ok(value.to_owned()) } else { Err(problem.to_owned()) };
    match key {
        _ if value.len() > MAX_VALUE_BYTES => Err(format!("is longer than {MAX_VALUE_BYTES} bytes")),
        Key::Client(Client::ProxyCaCertificate) => Ok(quorate_text::tidy(value)),
        _ if value.contains(quorate_text::is_hidden) => {
            Err("contains a line break or another invisible character".to_owned())
        }
        Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::MetadataEndpoint => match url(value)? {
            url if url.query().is_some() => Err("must be a URL without a query".to_owned()),
            url => Ok(url.as_str().trim_end_matches('/').to_owned()),
        },
        Key::ContainerCredentialsFullUri => url(value).map(String::from),
        Key::ContainerCredentialsRelativeUri => only_if(
            value.starts_with('/') && value.parse::<http::Uri>().is_ok(),
            "must be the path of a URL, such as /v2/credentials",
        ),
        Key::Encryption(_) if key.as_ref() == "aws_server_side_encryption" => only_if(
            ["AES256", "aws:kms", "aws:kms:dsse", "sse-c"].contains(&value),
            "must be AES256, aws:kms, aws:kms:dsse or sse-c",
        ),
        Key::Region | Key::DefaultRegion => only_if(is_label(value), "must be a name such as us-east-1"),
        Key::AccessKeyId | Key::Token => only_if(value.is_ascii(), "contains a character that is not ASCII"),
        Key::Client(Client::Http2MaxFrameSize) => only_if(
            value.parse().is_ok_and(|size: u32| (1 << 14..1 << 24).contains(&size)),
            "must be a number from 16384 to 16777215",
        ),
        _ => Ok(value.to_owned()),
    }
}

fn url(value: &str) -> Result<Url, String> {
    let is_usable = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && !url.authority().contains('@')
            && url.fragment().is_none()
            && url.as_str().parse::<http::Uri>().is_ok()
    };
    let problem = "must be a URL such as https://HOST:PORT, with its scheme and without credentials";
    Url::parse(value).ok().filter(is_usable).ok_or_else(|| problem.to_owned())
}

fn certificates(file: &str) -> Result<Vec<Certificate>, String> {
    let unusable =
        |cause: &dyn fmt::Display| format!("must name a file with certificates: {file:?}: {cause}");
    // Opening a pipe could block for ever.
    if !std::fs::metadata(file).map_err(|error| unusable(&error))?.is_file() {
        return Err(unusable(&"it is not a regular file"));
    }
    let pem = quorate_text::read_tidy(file).map_err(|error| unusable(&error))?;
    let certificates = Certificate::from_pem_bundle(pem.as_bytes()).ok().filter(|all| !all.is_empty());
    certificates.ok_or_else(|| unusable(&"it is not in PEM format"))
}
