//! Fails a request for a listing whose answer is no listing.
//!
//! object_store parses any XML or HTML with the status 200 as an empty listing. A list of buckets, or the page
//! of a gateway, would then pass for an empty location or for the end of an archive.

use std::io;

use futures_util::future::BoxFuture;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};

const ROOT_ELEMENT: &str = "ListBucketResult";

/// Connects as object_store does by default, and checks the listings.
#[derive(Debug)]
pub(crate) struct CheckListings;

impl HttpConnector for CheckListings {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Checked(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Checked(HttpClient);

impl HttpService for Checked {
    fn call<'a: 'b, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>> {
        Box::pin(self.send(request))
    }
}

impl Checked {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        let is_listing = parameters.any(|parameter| parameter == "list-type=2");
        let response = self.0.execute(request).await?;
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        if !String::from_utf8_lossy(&body).contains(ROOT_ELEMENT) {
            let text = format!(
                "its answer to a listing is no {ROOT_ELEMENT}. Check the endpoint, \
                 AWS_VIRTUAL_HOSTED_STYLE_REQUEST, and any proxy in between"
            );
            return Err(HttpError::new(HttpErrorKind::Decode, io::Error::other(text)));
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}
