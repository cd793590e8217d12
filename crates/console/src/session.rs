//! Sessions of browsers, which need no state on the server.
//!
//! A visitor signs in with an access key or a token. For a key, the cookie has its id and an expiry, signed with its
//! secret. So the cookie does not have the secret, is of no use for other APIs, and ends when the key is removed. For a
//! token, the cookie has the token in a form that only the console can read.

use axum::body::Body;
use axum::extract::{Form, FromRequest, Request};
use axum::http::header::{AUTHORIZATION, COOKIE, SET_COOKIE, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use granary_api::CONSOLE_PATH;
use granary_auth::{AccessKey, AccessKeys, Caller};
use granary_tls::ConnectionInfo;
use granary_types::{Error, ErrorKind};
use maud::html;
use ring::hmac;
use serde::Deserialize;

use crate::Console;
use crate::layout::{Page, Section};

const COOKIE_NAME: &str = "granary_session";
const LIFETIME_SECONDS: u64 = 12 * 3_600;
/// Browsers drop a cookie of more than 4 KiB, and an encrypted token is a little longer.
const TOKEN_LEN_MAX: usize = 3_800;
const FORM_BYTES_MAX: usize = 64 << 10;

#[derive(Default, Deserialize)]
#[serde(default)]
struct SignIn {
    key_id: String,
    secret: String,
    token: String,
    /// The page that was asked for.
    next: String,
}

/// Identifies a visitor by a session, or else as every other API does.
pub(crate) async fn authenticate(console: &Console, parts: &Parts) -> Result<Caller, Error> {
    let (access, connection) = (&console.access, connection(parts)?);
    let cookies =
        parts.headers.get_all(COOKIE).iter().filter_map(|header| header.to_str().ok()).flat_map(|all| all.split(';'));
    let mut sessions =
        cookies.filter_map(|cookie| cookie.trim().strip_prefix(COOKIE_NAME)?.strip_prefix('=')?.split_once('.'));
    match sessions.next().filter(|_| access.is_enabled() && !parts.headers.contains_key(AUTHORIZATION)) {
        Some(("token", sealed)) => {
            let token = console.seal.open(sealed).await?;
            access.authenticate(&authorization(&format!("Bearer {token}"))?, connection).await
        }
        Some((_, session)) => {
            let ended = |why| Error::new(ErrorKind::Forbidden, why);
            access.authenticate_signed(connection, |keys| verify(keys, session, access.runtime().now_millis()), ended)
        }
        None => access.authenticate(&parts.headers, connection).await,
    }
}

fn connection(parts: &Parts) -> Result<&ConnectionInfo, Error> {
    parts.extensions.get().ok_or_else(|| Error::new(ErrorKind::Forbidden, "the console takes no signed requests"))
}

fn authorization(value: &str) -> Result<HeaderMap, Error> {
    let value = HeaderValue::from_str(value).map_err(|_| Error::new(ErrorKind::Forbidden, "the token is malformed"))?;
    Ok(HeaderMap::from_iter([(AUTHORIZATION, value)]))
}

/// Keeps the signature apart from those that the same secret makes for other purposes.
fn signing_key(key: &AccessKey) -> hmac::Key {
    let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.secret.as_bytes()), b"granary console session");
    hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref())
}

fn sign(key: &AccessKey, expires_at_ms: u64) -> String {
    let claims = format!("{}.{expires_at_ms}", key.id);
    format!("{claims}.{}", URL_SAFE_NO_PAD.encode(hmac::sign(&signing_key(key), claims.as_bytes())))
}

fn verify<'a>(keys: &'a AccessKeys, session: &str, now_ms: u64) -> Result<&'a AccessKey, Error> {
    let verified = || {
        let (claims, signature) = session.rsplit_once('.')?;
        let (id, expires_at_ms) = claims.split_once('.')?;
        let key = keys.get(id)?;
        hmac::verify(&signing_key(key), claims.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
        (now_ms < expires_at_ms.parse().ok()?).then_some(key)
    };
    verified().ok_or_else(|| Error::new(ErrorKind::Forbidden, "the session has ended"))
}

/// Checks the credentials in the form, and starts a session.
pub(crate) async fn sign_in(console: &Console, parts: &Parts, body: Body) -> Response {
    let body = axum::body::to_bytes(body, FORM_BYTES_MAX).await.unwrap_or_default();
    let form = Form::<SignIn>::from_request(Request::from_parts(parts.clone(), body.into()), &()).await;
    let form = form.map(|Form(form)| form).unwrap_or_default();
    let is_own_page = form.next.starts_with(CONSOLE_PATH) && form.next.bytes().all(|byte| byte.is_ascii_graphic());
    let next = if is_own_page { &form.next } else { CONSOLE_PATH };
    match new_session(console, parts, &form).await {
        Ok(session) => with_cookie(next, &session, LIFETIME_SECONDS, connection(parts).is_ok_and(|it| it.is_tls)),
        Err(error) => form_page(Some(&error), next),
    }
}

async fn new_session(console: &Console, parts: &Parts, form: &SignIn) -> Result<String, Error> {
    let refused = |message: &str| Error::new(ErrorKind::Forbidden, message);
    let (access, id, token) = (&console.access, form.key_id.trim(), form.token.trim());
    if token.is_empty() {
        let basic = format!("Basic {}", STANDARD.encode(format!("{id}:{}", form.secret.trim())));
        access.authenticate(&authorization(&basic)?, connection(parts)?).await?;
        let expires_at_ms = access.runtime().now_millis() + 1_000 * LIFETIME_SECONDS;
        let session = access.keys().get(id).map(|key| format!("key.{}", sign(key, expires_at_ms)));
        return session.ok_or_else(|| refused("the access key is unknown"));
    }
    if token.len() > TOKEN_LEN_MAX || !token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    {
        return Err(refused("the token is no JWT of at most 3,800 bytes"));
    }
    access.authenticate(&authorization(&format!("Bearer {token}"))?, connection(parts)?).await?;
    Ok(format!("token.{}", console.seal.seal(token).await?))
}

pub(crate) fn sign_out() -> Response {
    with_cookie(CONSOLE_PATH, "", 0, false)
}

/// `Lax`, so that a shared link works at once. No page changes anything.
fn with_cookie(next: &str, value: &str, seconds: u64, is_tls: bool) -> Response {
    let secure = if is_tls { "; Secure" } else { "" };
    let cookie =
        format!("{COOKIE_NAME}={value}; Path={CONSOLE_PATH}; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
    ([(SET_COOKIE, cookie)], Redirect::to(next)).into_response()
}

/// The response to a visitor who is not known. It shows the reason only to one who has presented something.
pub(crate) fn sign_in_page(error: &Error, parts: &Parts) -> Response {
    let has_session =
        parts.headers.get_all(COOKIE).iter().any(|it| it.to_str().is_ok_and(|all| all.contains(COOKIE_NAME)));
    let has_tried = has_session || parts.headers.contains_key(AUTHORIZATION);
    form_page(has_tried.then_some(error), parts.uri.path_and_query().map_or(CONSOLE_PATH, |page| page.as_str()))
}

fn form_page(error: Option<&Error>, next: &str) -> Response {
    let action = format!("{CONSOLE_PATH}/sign-in");
    let body = html! {
        h1 { "Sign in" }
        @if let Some(error) = error { section.bad role="alert" { p { "You are not signed in: " (error) "." } } }
        .columns {
            section {
                h2 { "With an access key" }
                form method="post" action=(action) {
                    input type="hidden" name="next" value=(next);
                    label.wide { "Access key id" input name="key_id" required autofocus autocomplete="username"; }
                    label.wide { "Secret" input name="secret" type="password" required autocomplete="current-password"; }
                    button { "Sign in" }
                }
            }
            section {
                h2 { "With a token" }
                form method="post" action=(action) {
                    input type="hidden" name="next" value=(next);
                    label.wide { "Token of your identity provider" input name="token" type="password" required autocomplete="off"; }
                    button { "Sign in with the token" }
                }
            }
        }
    };
    let page = Page { status: StatusCode::UNAUTHORIZED, ..Page::new(Section::None, "Sign in", body) };
    ([(WWW_AUTHENTICATE, "Bearer realm=\"granary\"")], page.into_response(None)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_ends_at_its_expiry_and_with_its_secret() -> Result<(), Error> {
        let keys = AccessKeys::parse("first secret alice\nsecond secret bob")?;
        let session = sign(keys.get("first").expect("listed"), 2_000);
        assert_eq!(verify(&keys, &session, 1_999)?.id, "first");
        assert!(verify(&keys, &session, 2_000).is_err());
        assert!(verify(&AccessKeys::parse("first changed alice")?, &session, 0).is_err());
        for changed in [session.replace("first", "second"), session.replace(".2000.", ".3000.")] {
            assert!(verify(&keys, &changed, 0).is_err(), "{changed}");
        }
        Ok(())
    }
}
