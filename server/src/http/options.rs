//! The options for JavaScript clients, which every URL may have: `ints=string` and
//! `events=message`.

use std::borrow::Cow;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::uri::PathAndQuery;
use axum::http::{Request, Uri};
use axum::response::{IntoResponse as _, Response};
use quorate_api::headers::PROBLEM_JSON;
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_ports::ErrorResponse;
use quorate_ports::sse::Events;

use super::responses::Responses;

/// An extension of a request that wants the response's integers as strings.
#[derive(Debug, Clone, Copy)]
pub(super) struct StringInts;

/// Removes `ints=…` from the request's URL. Returns whether the response's integers have to be
/// strings.
pub(super) fn take_ints(request: &mut Request<Body>) -> Result<bool, ErrorResponse> {
    let Some(query) = request.uri().query().filter(|query| query.contains("ints=")) else { return Ok(false) };
    // Probes and metrics are not JSON, and ignore all parameters.
    if !request.uri().path().starts_with(paths::API) {
        return Ok(false);
    }
    let (mine, rest): (Vec<&str>, Vec<&str>) = query.split('&').partition(|pair| pair.starts_with("ints="));
    let strings = match mine[..] {
        [] => return Ok(false),
        ["ints=string"] => true,
        ["ints=number"] => false,
        [other] => {
            let text = format!("unknown value {other}; use ints=string or ints=number");
            return Err(ErrorResponse::bad_request(text));
        }
        _ => return Err(ErrorResponse::bad_request("the URL has more than one ints; send it once")),
    };
    let path = request.uri().path();
    let target = if rest.is_empty() { path.to_owned() } else { format!("{path}?{}", rest.join("&")) };
    let mut parts = request.uri().clone().into_parts();
    let unreadable =
        |error: &dyn std::fmt::Display| ErrorResponse::bad_request(format!("the URL is malformed: {error}"));
    parts.path_and_query = Some(PathAndQuery::try_from(target).map_err(|error| unreadable(&error))?);
    *request.uri_mut() = Uri::from_parts(parts).map_err(|error| unreadable(&error))?;
    Ok(strings)
}

/// Converts the integers of a JSON response to strings. Other responses stay as they are.
pub(super) async fn with_string_ints(response: Response, responses: &Responses) -> Response {
    let kind = response.headers().get(CONTENT_TYPE);
    if !kind.is_some_and(|kind| kind == "application/json" || kind == PROBLEM_JSON) {
        return response;
    }
    let (mut head, body) = response.into_parts();
    // JSON responses are already in memory.
    let Ok(bytes) = to_bytes(body, usize::MAX).await else {
        return ErrorResponse::new(500, code::FAILED, "the response cannot be read")
            .unknown()
            .into_response();
    };
    head.headers.remove(CONTENT_LENGTH);
    Response::from_parts(head, Body::from(responses.count(string_ints(&bytes).into())))
}

/// Converts the integers in a JSON text to strings: `9007199254740993` becomes
/// `"9007199254740993"`. Other numbers stay as they are.
pub(super) fn string_ints(json: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(json.len() + json.len() / 4);
    let mut rest = json;
    while let Some(&first) = rest.first() {
        let length = match first {
            b'"' => string_length(rest),
            b'-' | b'0'..=b'9' => {
                let number = |byte: &u8| matches!(byte, b'-' | b'+' | b'.' | b'e' | b'E' | b'0'..=b'9');
                rest.iter().take_while(|byte| number(byte)).count()
            }
            _ => 1,
        };
        let (token, more) = rest.split_at(length);
        let integer =
            first != b'"' && length > 0 && token.iter().all(|byte| matches!(byte, b'-' | b'0'..=b'9'));
        if integer {
            out.push(b'"');
        }
        out.extend_from_slice(token);
        if integer {
            out.push(b'"');
        }
        rest = more;
    }
    out.into()
}

/// Returns the length of the JSON string at the beginning, quotes included.
fn string_length(json: &[u8]) -> usize {
    let mut escaped = false;
    for (at, byte) in json.iter().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => return at + 1,
            _ => {}
        }
    }
    json.len()
}

/// Adds `service` and `topic` to an event's data, before its own fields. A stream without event
/// names needs them.
pub(super) fn with_topic(service: &str, topic: &str, data: &str) -> String {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let head = format!("{{\"service\":{},\"topic\":{}", quoted(service), quoted(topic));
    match data.strip_prefix('{') {
        Some("}") => format!("{head}}}"),
        Some(fields) => format!("{head},{fields}"),
        None => format!("{head},\"data\":{data}}}"),
    }
}

/// Returns an event's data as the options of its stream require it.
pub(super) fn event_data<'a>(
    events: Events,
    string: bool,
    service: &str,
    topic: &str,
    data: &'a str,
) -> Cow<'a, str> {
    let data = match events {
        Events::Topic => Cow::Borrowed(data),
        Events::Message => Cow::Owned(with_topic(service, topic, data)),
    };
    match string {
        false => data,
        true => Cow::Owned(String::from_utf8_lossy(&string_ints(data.as_bytes())).into_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_become_strings_and_nothing_else_does() {
        for (json, wanted) in [
            (
                r#"{"value":9007199254740993,"revision":42}"#,
                r#"{"value":"9007199254740993","revision":"42"}"#,
            ),
            (
                r#"[-1,0,1.5,1e3,-2E-7,18446744073709551615]"#,
                r#"["-1","0",1.5,1e3,-2E-7,"18446744073709551615"]"#,
            ),
            (
                r#"{"12":"34","a\"5":"\\","b":true,"c":null, "d" : 7 }"#,
                r#"{"12":"34","a\"5":"\\","b":true,"c":null, "d" : "7" }"#,
            ),
            ("", ""),
            (r#""5"#, r#""5"#),
            ("7", r#""7""#),
        ] {
            assert_eq!(string_ints(json.as_bytes()), wanted.as_bytes(), "{json}");
        }
    }

    #[test]
    fn ints_is_taken_out_of_the_url() {
        let take = |target: &str| {
            let mut request = Request::builder().uri(target).body(Body::empty()).unwrap();
            take_ints(&mut request)
                .map(|strings| (strings, request.uri().to_string()))
                .map_err(|e| e.detail())
        };
        let ok = |strings: bool, target: &str| Ok((strings, target.to_owned()));
        assert_eq!(take("/v1/counter/add?ints=string"), ok(true, "/v1/counter/add"));
        assert_eq!(
            take("/v1/counter/get?name=a%26&ints=string&read=stale"),
            ok(true, "/v1/counter/get?name=a%26&read=stale")
        );
        assert_eq!(take("/v1/status?ints=number"), ok(false, "/v1/status"));
        assert_eq!(take("/v1/counter/get?name=ints="), ok(false, "/v1/counter/get?name=ints="));
        assert_eq!(take("/v1/counter/get?points=string"), ok(false, "/v1/counter/get?points=string"));
        for bad in ["/v1/log?ints=text", "/v1/log?ints=", "/v1/log?ints=string&ints=string"] {
            assert!(take(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_message_contains_its_topic() {
        assert_eq!(
            with_topic("counter", "hits", r#"{"value":5}"#),
            r#"{"service":"counter","topic":"hits","value":5}"#
        );
        assert_eq!(with_topic("a", "\"", "{}"), r#"{"service":"a","topic":"\""}"#);
        assert_eq!(with_topic("a", "t", "[1]"), r#"{"service":"a","topic":"t","data":[1]}"#);
    }
}
