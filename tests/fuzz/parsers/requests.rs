//! Tokens, and the headers of gRPC requests.

use std::time::Duration;

use everstep::api::call::Call;
use everstep::api::versions::{Client, check};
use everstep::auth::Access;
use everstep::token::{BadToken, ListPage, TokenKind, Tokens};
use statemachine::op::TaskRef;
use statemachine::tables::id_text;

use crate::input::{Choices, texts};

/// Checks that a token is accepted only if the cluster sealed it, and only unchanged, as its own kind, and in its own
/// namespace.
pub fn token(input: &[u8]) {
    let (tokens, kind, namespace) = (Tokens::new(b"key"), TokenKind::ListPage, id_text(&[7; 16]));
    let open = |token: &[u8]| tokens.open::<ListPage>(kind, &namespace, token);
    assert_eq!(open(input), Err(BadToken::Unreadable));
    let body = ListPage { after: input.to_vec().into(), as_of: None };
    let sealed = tokens.seal(kind, &namespace, &body);
    assert_eq!(open(&sealed), Ok(body));
    assert_eq!(tokens.namespace_of(kind, &sealed).as_ref(), Ok(&namespace));
    assert_eq!(tokens.open::<ListPage>(kind, &id_text(&[8; 16]), &sealed), Err(BadToken::OtherNamespace));
    assert_eq!(tokens.open::<TaskRef>(TokenKind::WorkflowTask, &namespace, &sealed), Err(BadToken::Unreadable));
    let (mut choices, mut changed) = (Choices(input), sealed.to_vec());
    changed[choices.below(sealed.len())] ^= choices.byte().max(1);
    assert_eq!(open(&changed), Err(BadToken::Unreadable));
    assert_eq!(open(&sealed[..choices.below(sealed.len())]), Err(BadToken::Unreadable));
}

/// Input: `grpc-timeout`, the client's version, two ranges of server versions, and the path.
pub fn headers(input: &[u8]) {
    let [timeout, version, one, other, path] = texts(input);
    let mut request = tonic::Request::new(());
    if let Ok(value) = timeout.parse() {
        request.metadata_mut().insert("grpc-timeout", value);
    }
    let call = Call::new(request);
    if let Some(read) = call.deadline.map(|deadline| deadline - call.received) {
        assert!(read <= Duration::from_secs(24 * 3600));
        // tonic writes at most eight digits.
        let mut again = tonic::Request::new(());
        again.set_timeout(read);
        let again = Call::new(again);
        assert!(again.deadline.is_some_and(|deadline| read - (deadline - again.received) < Duration::from_millis(1)));
    }
    check(Client { name: "temporal-go", version: &version, supported_server_versions: &one }).ok();
    // Returns `None` if the text is not a valid version range.
    let supports = |range: &str| match check(Client { name: "other", version: "1", supported_server_versions: range }) {
        Ok(()) => (!range.is_empty()).then_some(true),
        Err(reject) => reject.0.detail.is_some().then_some(false),
    };
    if let (Some(first), Some(second)) = (supports(&one), supports(&other)) {
        assert_eq!(supports(&format!("{one} || {other}")), Some(first || second));
    }
    std::hint::black_box(Access::of(&path));
}
