//! Logs in to a catalog.

use std::sync::Arc;

use object_store::aws::AwsAuthorizer;
use object_store::client::HttpRequest;
use reqwest::{Body, Client, Request, RequestBuilder};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_clients::oauth::Tokens;
use tiderace_connect::connect::OptionType::{Bool, Choice, Text};
use tiderace_connect::connect::{OptionSpec, Options};

use super::http::{Http, Response, finish, parse_url};

const TYPE: &str = "rest.auth.type";
const TOKEN: &str = "token";
const CREDENTIAL: &str = "credential";
const SERVER: &str = "oauth2-server-uri";
const SIGV4: &str = "rest.sigv4-enabled";
const SERVICE: &str = "rest.signing-name";
const REGION: &str = "rest.signing-region";

const TYPES: &[&str] = &["none", "oauth2", "sigv4"];

pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(TYPE, Choice(TYPES)).doc("How to log in. Default: what the other options imply."),
    OptionSpec::new(TOKEN, Text).doc("A fixed bearer token."),
    OptionSpec::new(CREDENTIAL, Text).doc("`client-id:secret`, to get and renew OAuth tokens."),
    OptionSpec::new(SERVER, Text).doc("The OAuth token endpoint. Default: `v1/oauth/tokens` below `uri`."),
    OptionSpec::new("scope", Text).default("catalog").doc("The scope of OAuth tokens."),
    OptionSpec::new("audience", Text).doc("The audience of OAuth tokens."),
    OptionSpec::new("resource", Text).doc("The resource of OAuth tokens."),
    OptionSpec::new(SIGV4, Bool).default("false").doc("Sign requests to the catalog with the AWS credentials."),
    OptionSpec::new(SERVICE, Text).default("execute-api").doc("The service to sign for, such as `glue` or `s3tables`."),
    OptionSpec::new(REGION, Text).doc("The region to sign for; required for signing."),
];

pub enum Auth {
    None,
    Token(String),
    OAuth(OAuth),
    SigV4 { service: String, region: String },
}

impl Auth {
    /// `token_url` and `scope` are the defaults for OAuth.
    pub fn read(options: &Options, token_url: &str, scope: &str) -> Result<Self> {
        let declared = options.choice(TYPE, TYPES)?;
        let signs = options.bool(SIGV4)?.unwrap_or(declared == Some("sigv4"));
        let (kind, auth) = match (options.text(TOKEN), options.text(CREDENTIAL), signs) {
            (None, None, false) => ("none", Self::None),
            (Some(token), None, false) => ("oauth2", Self::Token(token.trim().to_owned())),
            (None, Some(credential), false) => {
                ("oauth2", Self::OAuth(OAuth::read(options, credential.trim(), token_url, scope)?))
            }
            (None, None, true) => {
                let service = aws_name(options, SERVICE, options.text(SERVICE).unwrap_or("execute-api"))?;
                ("sigv4", Self::SigV4 { service, region: aws_name(options, REGION, options.required(REGION)?)? })
            }
            _ => {
                let message = format!("only one of '{TOKEN}', '{CREDENTIAL}' and '{SIGV4}' may be set");
                return Err(Diagnostic::new(Code::InvalidOption, message));
            }
        };

        if declared.is_some_and(|declared| declared != kind) {
            return Err(options.invalid(TYPE, format!("contradicts the other options, which imply '{kind}'")));
        }

        Ok(auth)
    }

    /// [`Http::send`] with this login. A rejected token is replaced once.
    pub fn send(&self, http: &Http, action: &'static str, build: impl Fn(&Client) -> RequestBuilder) -> Result<Response> {
        let build = |client: &Client| self.authorize(http, build(client));
        let response = http.send(action, build)?;
        if matches!(response.status.as_u16(), 401 | 419) && self.forget() { http.send(action, build) } else { Ok(response) }
    }

    fn authorize(&self, http: &Http, request: RequestBuilder) -> Result<Request> {
        match self {
            Self::None => finish(request),
            Self::Token(token) => finish(request.bearer_auth(token)),
            Self::OAuth(oauth) => finish(request.bearer_auth(oauth.token(http)?)),
            Self::SigV4 { service, region } => {
                let credential = http.store.aws_credential()?;
                let mut request = finish(request)?;
                let mut signed = HttpRequest::new(request.body().and_then(Body::as_bytes).unwrap_or_default().to_vec().into());
                *signed.method_mut() = request.method().clone();
                *signed.uri_mut() = request.url().as_str().parse().map_err(Diagnostic::internal)?;
                *signed.headers_mut() = request.headers().clone();
                AwsAuthorizer::new(&credential, service, region).authorize(&mut signed, None);
                *request.headers_mut() = signed.into_parts().0.headers;
                Ok(request)
            }
        }
    }

    /// Drops a token that was rejected. `false`: there is no other to try.
    fn forget(&self) -> bool {
        let Self::OAuth(oauth) = self else { return false };
        oauth.tokens.forget();
        true
    }
}

pub fn aws_name(options: &Options, key: &str, name: &str) -> Result<String> {
    let is_valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if is_valid { Ok(name.to_owned()) } else { Err(options.invalid(key, "must consist of letters, digits and hyphens")) }
}

/// The client credentials grant.
pub struct OAuth {
    url: String,
    form: Vec<(&'static str, String)>,
    tokens: Arc<Tokens>,
}

impl OAuth {
    fn read(options: &Options, credential: &str, token_url: &str, scope: &str) -> Result<Self> {
        let (id, secret) = credential.split_once(':').map_or((None, credential), |(id, secret)| (Some(id), secret));
        let form = [
            ("grant_type", Some("client_credentials")),
            ("client_id", id),
            ("client_secret", Some(secret)),
            ("scope", options.text("scope").or(Some(scope))),
            ("audience", options.text("audience")),
            ("resource", options.text("resource")),
        ];

        Ok(Self {
            url: options.text(SERVER).map_or_else(|| Ok(token_url.to_owned()), |url| parse_url(options, SERVER, url))?,
            form: form.into_iter().filter_map(|(key, value)| Some((key, value?.to_owned()))).collect(),
            tokens: Arc::default(),
        })
    }

    fn token(&self, http: &Http) -> Result<String> {
        let issued = http.token(&self.tokens, |client| client.post(&self.url).form(&self.form))?;
        issued.map_err(|error| error.hint(format!("check '{CREDENTIAL}', 'scope' and '{SERVER}'")))
    }
}
