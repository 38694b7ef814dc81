//! Downloads an image over HTTP or HTTPS into a temporary file.
//!
//! A URL can hold secrets in its user information and its query, so messages show neither.

use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::redirect::{Action, Attempt, Policy};
use reqwest::{ClientBuilder, StatusCode, Url};
use tokio::io::{AsyncWriteExt, BufWriter};

use super::error::OpenError;
use super::progress;
use super::scratch::Scratch;
use crate::client::CliError;

/// Mirror networks use two or three.
const REDIRECTS_MAX: usize = 10;
/// The time limit for connecting, and for each read.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The address of an image.
pub(crate) struct ImageUrl(Url);

/// A downloaded file, which is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Download {
    pub path: PathBuf,
    _scratch: Scratch,
}

#[derive(Debug, thiserror::Error)]
enum DownloadError {
    #[error("the server answered {0}; check the URL and any credentials in it")]
    Status(StatusCode),
    #[error("{0}; check the URL, the network and the proxy variables")]
    Request(String),
    #[error("the transfer ended early: {0}; try again")]
    Transfer(String),
    #[error(transparent)]
    Store(#[from] OpenError),
}

#[derive(Debug, PartialEq, thiserror::Error)]
enum RedirectError {
    #[error("the server redirects from HTTPS to an unencrypted address")]
    Downgrade,
    #[error("there are more than {REDIRECTS_MAX} redirects")]
    TooMany,
}

impl ImageUrl {
    /// Parses a URL. Returns `None` for text that does not start like one.
    pub(crate) fn parse(text: &str) -> Result<Option<ImageUrl>, CliError> {
        let scheme = text
            .split_once("://")
            .map(|(scheme, _)| scheme.to_ascii_lowercase());
        match scheme.as_deref() {
            Some("http" | "https") => match Url::parse(text) {
                Ok(url) => Ok(Some(ImageUrl(url))),
                Err(error) => Err(CliError::Local(format!(
                    "the image's URL is invalid: {error}"
                ))),
            },
            Some(scheme) if scheme.bytes().all(|it| it.is_ascii_alphanumeric()) => {
                Err(CliError::Local(format!(
                    "cannot import from {scheme}://; use an HTTP or HTTPS URL, or the path of a local file"
                )))
            }
            _ => Ok(None),
        }
    }

    /// The URL without its secrets.
    pub(crate) fn shown(&self) -> String {
        format!("{}{}", self.0.origin().ascii_serialization(), self.0.path())
    }

    /// The last part of the URL's path.
    pub(crate) fn file_name(&self) -> PathBuf {
        let name = Path::new(self.0.path())
            .file_name()
            .and_then(|it| it.to_str());
        name.map_or("image".into(), |it| it.replace("%20", " "))
            .into()
    }

    /// Downloads the file, through the proxy that the environment names.
    pub(crate) async fn download(&self) -> Result<Download, CliError> {
        self.download_with(ClientBuilder::new()).await
    }

    async fn download_with(&self, client: ClientBuilder) -> Result<Download, CliError> {
        let failed = |error| CliError::Local(format!("cannot download {}: {error}", self.shown()));
        self.fetch(client).await.map_err(failed)
    }

    async fn fetch(&self, client: ClientBuilder) -> Result<Download, DownloadError> {
        let request_failed = |error| DownloadError::Request(causes(error));
        let client = client
            .user_agent(concat!("clusterctl/", env!("CARGO_PKG_VERSION")))
            .redirect(Policy::custom(redirect))
            .referer(false)
            .connect_timeout(IDLE_TIMEOUT)
            .read_timeout(IDLE_TIMEOUT)
            .build()
            .map_err(request_failed)?;
        let mut response = client
            .get(self.0.clone())
            .send()
            .await
            .map_err(request_failed)?;
        if response.status() != StatusCode::OK {
            return Err(DownloadError::Status(response.status()));
        }
        let scratch = Scratch::new()?;
        let path = scratch.path().join(self.file_name());
        let file = tokio::fs::File::create_new(&path)
            .await
            .map_err(OpenError::scratch)?;
        let mut file = BufWriter::with_capacity(1 << 20, file);
        let bar = progress::bar("downloading", response.content_length());
        while let Some(chunk) = response
            .chunk()
            .await
            .map_err(|error| DownloadError::Transfer(causes(error)))?
        {
            file.write_all(&chunk).await.map_err(OpenError::scratch)?;
            bar.inc(chunk.len() as u64);
        }
        file.flush().await.map_err(OpenError::scratch)?;
        Ok(Download {
            path,
            _scratch: scratch,
        })
    }
}

fn redirect(attempt: Attempt) -> Action {
    match check_redirect(attempt.previous(), attempt.url()) {
        Ok(()) => attempt.follow(),
        Err(error) => attempt.error(error),
    }
}

fn check_redirect(previous: &[Url], next: &Url) -> Result<(), RedirectError> {
    if next.scheme() != "https" && previous.iter().any(|url| url.scheme() == "https") {
        Err(RedirectError::Downgrade)
    } else if previous.len() > REDIRECTS_MAX {
        Err(RedirectError::TooMany)
    } else {
        Ok(())
    }
}

/// Returns the innermost cause, because a request's own error has no details.
fn causes(error: reqwest::Error) -> String {
    let error = error.without_url();
    let chain = host_util::error_chain::iter(&error);
    chain.last().map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a server, and returns its address.
    async fn serve() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (mut stream, mut request) = (BufReader::new(stream), String::new());
                while stream.read_line(&mut request).await.unwrap() > 2 {}
                let is_signed_in = request.contains("Basic YW5uOmh1c2g=");
                let (status, rest) = match request.split([' ', '?']).nth(1).unwrap() {
                    "/latest" => ("302 Found", "Location: /disk.raw\r\n\r\n"),
                    "/loop" => ("302 Found", "Location: /loop?key=hush\r\n\r\n"),
                    "/disk.raw" if is_signed_in => ("200 OK", "Content-Length: 4\r\n\r\ndata"),
                    "/cut" => ("200 OK", "Content-Length: 400\r\n\r\ndata"),
                    _ => ("404 Not Found", "\r\n"),
                };
                let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\n{rest}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn download_redirects_and_hides_secrets() {
        let address = serve().await;
        let get = async |path: &str| {
            let url = ImageUrl::parse(&format!("http://ann:hush@{address}/{path}?key=hush"));
            url.unwrap()
                .unwrap()
                .download_with(ClientBuilder::new().no_proxy())
                .await
        };
        let download = get("latest").await.unwrap();
        assert_eq!(std::fs::read(&download.path).unwrap(), b"data");
        for (path, words) in [
            ("gone", "404 Not Found"),
            ("cut", "ended early"),
            ("loop", "more than 10 redirects"),
        ] {
            let error = get(path).await.unwrap_err().to_string();
            assert!(
                error.contains(words) && error.contains(&format!("{address}/{path}")),
                "{error}"
            );
            assert!(
                !error.contains("hush") && !error.contains("ann:"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_redirect_never_leaves_https() {
        let [plain, secure] =
            ["http://127.0.0.1/a", "https://127.0.0.1/a"].map(|it| Url::parse(it).unwrap());
        assert_eq!(
            check_redirect(std::slice::from_ref(&plain), &secure),
            Ok(())
        );
        assert_eq!(
            check_redirect(&[plain.clone(), secure], &plain),
            Err(RedirectError::Downgrade)
        );
    }

    #[test]
    fn only_http_urls_are_downloaded() {
        assert!(ImageUrl::parse("./http://disk").unwrap().is_none());
        let error = ImageUrl::parse("ftp://ann:hush@127.0.0.1/a").err().unwrap();
        assert!(!error.to_string().contains("hush"), "{error}");
    }
}
