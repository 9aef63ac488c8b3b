//! CORS and CSRF protection. A coordinator's page may call every other coordinator, because it fails over to them. A page of
//! another origin may not read responses, and its mutating requests are rejected. Otherwise any site that the user visits
//! could submit a script to a cluster without tokens.

use super::ApiError;
use axum::body::{Body, to_bytes};
use axum::http::header::{self, HeaderMap, HeaderValue};
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use holdfast_common::config::{Configuration, options};
use holdfast_common::limits::{REST_BODY_BYTES_MAX, REST_DEADLINE};
use serde_json::Value;

const NO_CANCEL: &str = "web pages may not cancel or stop jobs here: 'web.cancel.enable' is false";

/// The allowed origins, and the actions that web pages may take.
#[derive(Debug, Clone)]
pub(super) struct BrowserPolicy {
    /// `web.submit.enable`.
    pub(super) submit: bool,
    /// `web.cancel.enable`.
    pub(super) cancel: bool,
    /// `web.rescale.enable`.
    pub(super) rescale: bool,
    sites: Vec<String>,
}

pub(super) enum RequestOrigin {
    /// A program, or a page that only reads from where it came.
    Unnamed,
    /// A page that may use REST, with its origin.
    Known(HeaderValue),
    /// A page of another site.
    Foreign,
}

impl BrowserPolicy {
    pub(super) fn of(config: &Configuration) -> Self {
        let sites = config
            .get_optional(&options::WEB_ALLOW_ORIGIN)
            .ok()
            .flatten()
            .unwrap_or_default();
        Self {
            submit: config.get(&options::WEB_SUBMIT).unwrap_or(false),
            cancel: config.get(&options::WEB_CANCEL).unwrap_or(false),
            rescale: config.get(&options::WEB_RESCALE).unwrap_or(false),
            sites: sites
                .split(',')
                .map(|site| site.trim().trim_end_matches('/').to_owned())
                .collect(),
        }
    }

    /// Removes the origin from a request, so that the leader does not check a forwarded request again. `members` returns the
    /// coordinators' REST addresses.
    pub(super) fn sender(
        &self,
        headers: &mut HeaderMap,
        members: impl FnOnce() -> Vec<String>,
    ) -> RequestOrigin {
        let from = headers.remove("sec-fetch-site");
        let is_from = |site: &str| from.as_ref().is_some_and(|from| from == site);
        let Some(origin) = headers.remove(header::ORIGIN) else {
            // Links and images name no origin.
            return match is_from("cross-site") || is_from("same-site") {
                true => RequestOrigin::Foreign,
                false => RequestOrigin::Unnamed,
            };
        };
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let site = origin.to_str().unwrap_or_default();
        let is_own = || {
            let Some((scheme, address)) = site.split_once("://") else {
                return false;
            };
            // Behind a proxy `Host` may be another than the browser's.
            is_from("same-origin")
                || [text("host"), text("x-forwarded-host")].contains(&Some(address))
                || members()
                    .iter()
                    .any(|member| place(member, scheme) == place(address, scheme))
        };
        match self
            .sites
            .iter()
            .any(|known| known == "*" || (known == site && !site.is_empty()))
            || is_own()
        {
            true => RequestOrigin::Known(origin),
            false => RequestOrigin::Foreign,
        }
    }

    /// The answer to a page's request that is not routed: a refusal, or leave to send what it has announced.
    pub(super) fn answer<B>(&self, sender: &RequestOrigin, request: &Request<B>) -> Option<Response> {
        let (method, path) = (request.method(), request.uri().path());
        let path = path.strip_prefix("/v1").unwrap_or(path);
        let refusal = match sender {
            RequestOrigin::Unnamed => return None,
            RequestOrigin::Known(_) if method == Method::OPTIONS => {
                let leave = [
                    (
                        header::ACCESS_CONTROL_ALLOW_METHODS,
                        "GET, POST, PATCH, PUT, DELETE",
                    ),
                    (
                        header::ACCESS_CONTROL_ALLOW_HEADERS,
                        "authorization, content-type, idempotency-key",
                    ),
                    (header::ACCESS_CONTROL_MAX_AGE, "600"),
                ];
                return Some((StatusCode::NO_CONTENT, leave).into_response());
            }
            _ if method.is_safe() && !path.ends_with("/yarn-cancel") => return None,
            RequestOrigin::Foreign => {
                "cross-origin request rejected; 'web.access-control-allow-origin' lists the allowed origins"
            }
            RequestOrigin::Known(_)
                if (path == "/jobs"
                    || path == "/catalog"
                    || path == super::table_checks::CHECK_PATH
                    || path.starts_with("/artifacts/")
                    || path.starts_with("/functions/")
                    || path.contains("/accepted-losses/")
                    || path.ends_with("/updates")
                    || path.ends_with("/resnapshots"))
                    && !self.submit =>
            {
                "web pages may not run scripts here: 'web.submit.enable' is false"
            }
            RequestOrigin::Known(_)
                if (method == Method::PATCH
                    || path.ends_with("cancel")
                    || path.ends_with("/stop")
                    || path.starts_with("/drill/"))
                    && !self.cancel =>
            {
                NO_CANCEL
            }
            RequestOrigin::Known(_)
                if (path.ends_with("/rescales") || path.ends_with("/resource-requirements"))
                    && !self.rescale =>
            {
                "web pages may not rescale jobs here: 'web.rescale.enable' is false"
            }
            // A statement can do both.
            RequestOrigin::Known(_)
                if super::sql_gateway::is_session_path(path) && !(self.submit && self.cancel) =>
            {
                "web pages may not use the SQL gateway here: 'web.submit.enable' or 'web.cancel.enable' is false"
            }
            RequestOrigin::Known(_) => return None,
        };
        Some(ApiError::new(StatusCode::FORBIDDEN, refusal).into_response())
    }

    /// Passes a request on, unless its body asks for what [`Self::answer`] refuses by the path: a savepoint can cancel its job.
    pub(super) async fn check_body(
        &self,
        sender: &RequestOrigin,
        request: Request<Body>,
    ) -> Result<Request<Body>, ApiError> {
        if self.cancel
            || !matches!(sender, RequestOrigin::Known(_))
            || !request.uri().path().ends_with("/savepoints")
        {
            return Ok(request);
        }
        let (head, body) = request.into_parts();
        let Ok(Ok(body)) = tokio::time::timeout(REST_DEADLINE, to_bytes(body, REST_BODY_BYTES_MAX)).await
        else {
            return Err(ApiError::bad_request(
                "the request body is too large or incomplete",
            ));
        };
        let may_cancel = match serde_json::from_slice(&body) {
            Ok(Value::Object(fields)) => fields
                .get("cancel-job")
                .is_some_and(|value| !value.is_null() && *value != false),
            Ok(_) => true,
            // The route reports the error.
            Err(_) => false,
        };
        match may_cancel {
            true => Err(ApiError::new(StatusCode::FORBIDDEN, NO_CANCEL)),
            false => Ok(Request::from_parts(head, Body::from(body))),
        }
    }

    /// Lets a known page read the answer, and keeps every browser from taking users' text for a page.
    pub(super) fn finish(&self, sender: RequestOrigin, headers: &mut HeaderMap) {
        headers.insert(
            header::X_CONTENT_TYPE_OPTIONS,
            HeaderValue::from_static("nosniff"),
        );
        if let RequestOrigin::Known(origin) = sender {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            headers.insert(
                header::ACCESS_CONTROL_EXPOSE_HEADERS,
                HeaderValue::from_static("www-authenticate"),
            );
            headers.insert(header::VARY, HeaderValue::from_static("origin"));
            // Client certificates count as credentials. They are not lent to every site.
            if !self.sites.iter().any(|site| site == "*") {
                headers.insert(
                    header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
                    HeaderValue::from_static("true"),
                );
            }
        }
    }
}

/// An address with its port, and with one name for this machine.
fn place(address: &str, scheme: &str) -> String {
    let has_port = address
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let address = match (has_port, scheme) {
        (true, _) => address.to_lowercase(),
        (false, "https") => format!("{address}:443"),
        (false, _) => format!("{address}:80"),
    };
    match address.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The status that is answered without routing, and whether the page may read answers.
    fn judged(
        settings: &[(&str, &str)],
        origin: Option<&str>,
        method: &str,
        path: &str,
    ) -> (Option<u16>, bool) {
        let browsers = BrowserPolicy::of(&Configuration::from_pairs(settings.iter().copied()).unwrap());
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "holdfast.test:8081");
        if let Some(origin) = origin {
            request = request.header("origin", origin);
        }
        let mut request = request.body(()).unwrap();
        let sender = browsers.sender(request.headers_mut(), || {
            vec!["127.0.0.1:8082".into(), "c3.test:443".into()]
        });
        let status = browsers
            .answer(&sender, &request)
            .map(|answer| answer.status().as_u16());
        let mut headers = HeaderMap::new();
        browsers.finish(sender, &mut headers);
        (status, headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN))
    }

    #[test]
    fn pages_of_coordinators_and_of_named_sites_may_use_rest_and_others_may_not() {
        for own in [
            "http://holdfast.test:8081",
            "http://localhost:8082",
            "https://c3.test",
        ] {
            assert_eq!(judged(&[], Some(own), "POST", "/v1/jobs"), (None, true), "{own}");
            assert_eq!(
                judged(&[], Some(own), "OPTIONS", "/v1/jobs"),
                (Some(204), true),
                "{own}"
            );
        }
        for other in ["https://other.test", "http://localhost:9999", "null", ""] {
            assert_eq!(
                judged(&[], Some(other), "POST", "/jobs"),
                (Some(403), false),
                "{other}"
            );
            assert_eq!(judged(&[], Some(other), "GET", "/jobs"), (None, false), "{other}");
        }
        let cancel = judged(&[], Some("https://other.test"), "GET", "/jobs/1/yarn-cancel");
        assert_eq!(cancel, (Some(403), false));
        let named = [(
            "web.access-control-allow-origin",
            "https://a.test, https://other.test/",
        )];
        assert_eq!(
            judged(&named, Some("https://other.test"), "POST", "/jobs"),
            (None, true)
        );
    }

    #[test]
    fn the_switches_apply_only_to_browsers() {
        let off = [
            ("web.submit.enable", "false"),
            ("web.cancel.enable", "false"),
            ("web.rescale.enable", "false"),
        ];
        let page = Some("http://holdfast.test:8081");
        for (method, path) in [
            ("POST", "/v1/jobs"),
            ("PUT", "/v1/artifacts/00"),
            ("POST", "/v1/functions/describe"),
            ("POST", "/v1/sql/check"),
            ("POST", "/v1/drill/faults"),
            ("POST", "/v1/drill/orders"),
            ("PATCH", "/jobs/1"),
            ("POST", "/jobs/1/updates"),
            ("POST", "/jobs/1/stop"),
            ("POST", "/jobs/1/rescales"),
            ("PUT", "/jobs/1/resource-requirements"),
        ] {
            assert_eq!(judged(&[], page, method, path).0, None);
            assert_eq!(judged(&off, page, method, path).0, Some(403));
            assert_eq!(judged(&off, None, method, path).0, None);
        }
        for harmless in ["/v1/sql/explain", "/jobs/1/updates/explain", "/jobs/1/savepoints"] {
            assert_eq!(judged(&off, page, "POST", harmless).0, None);
        }
    }

    #[tokio::test]
    async fn a_page_that_may_not_cancel_takes_only_savepoints_that_leave_the_job_running() {
        let browsers =
            BrowserPolicy::of(&Configuration::from_pairs([("web.cancel.enable", "false")]).unwrap());
        let page = RequestOrigin::Known(HeaderValue::from_static("http://holdfast.test:8081"));
        for (sender, body, passes) in [
            (&page, r#"{"cancel-job": true}"#, false),
            (&page, r#"{"cancel-job": false}"#, true),
            (&page, "", true),
            (&RequestOrigin::Unnamed, r#"{"cancel-job": true}"#, true),
        ] {
            let request = Request::post("/jobs/1/savepoints")
                .body(Body::from(body))
                .unwrap();
            let passed = match browsers.check_body(sender, request).await {
                Ok(request) => Some(to_bytes(request.into_body(), 100).await.unwrap()),
                Err(_) => None,
            };
            assert_eq!(passed.as_deref(), passes.then_some(body.as_bytes()), "{body}");
        }
    }
}
