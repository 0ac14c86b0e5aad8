//! Tests of the frame format.

use futures::TryStreamExt as _;
use proptest::prelude::*;

use super::*;

fn job() -> Box<JobView> {
    let json = r#"{"id":"3f9k00000000","name":"n","owner":"o","state":"running","reason":null,
        "gpus_needed":1,"node":null,"node_name":null,"gpus":[],"gpu_uuids":[],"attempt":1,
        "submitted":null,"started":null,"ended":null,"exit_code":null,"home":"h"}"#;
    Box::new(serde_json::from_str(json).unwrap())
}

fn frames() -> Vec<Frame> {
    vec![
        Frame::Stdin(Bytes::from_static(b"\xff\0")),
        Frame::StdinEof,
        Frame::Stdout(Bytes::from(vec![7; FRAME_MAX])),
        Frame::Stderr(Bytes::new()),
        Frame::Gap(Gap { output: Output::Stdout, from: 1, to: 9, damaged: true }),
        Frame::Job(job()),
        Frame::StdinTaken(Some(7)),
        Frame::StdinTaken(None),
        Frame::OutputStart(Position { attempt: 2, next: Offsets { stdout: 3, stderr: 0 } }),
        Frame::Elements(ElementsWithOutput { indexes: vec![7, 0], ..Default::default() }),
        Frame::Ended(job()),
    ]
}

fn bytes_of(frame: &Frame) -> Vec<u8> {
    let (head, content) = frame.encode();
    [&head[..], &content[..]].concat()
}

/// Decodes the first frame.
fn decode(bytes: &[u8]) -> io::Result<Option<Frame>> {
    Frames.decode(&mut bytes.into())
}

#[test]
fn a_length_from_a_lunatic_is_refused() {
    let told = decode(&[0, 0xff, 0xff, 0xff, 0xff]).unwrap_err().to_string();
    assert!(told.contains("frame of 4294967295 bytes is too long"), "{told}");
    let [a, b, c, d] = u32::try_from(FRAME_MAX).unwrap().to_be_bytes();
    assert_eq!(decode(&[0, a, b, c, d]).unwrap(), None);
}

#[test]
fn an_unknown_kind_is_named() {
    assert_eq!(decode(&[99, 0, 0, 0, 0]).unwrap_err().to_string(), "unknown frame kind 99");
}

#[tokio::test]
async fn frames_that_come_one_behind_the_other_are_read_one_by_one() {
    let bytes: Vec<u8> = frames().iter().flat_map(bytes_of).collect();
    let mut stream = super::frames(&bytes[..]);
    for frame in frames() {
        assert_eq!(stream.try_next().await.unwrap(), Some(frame));
    }
    assert_eq!(stream.try_next().await.unwrap(), None);
}

#[tokio::test]
async fn a_stream_that_ends_within_a_frame_is_not_a_stream_that_has_ended() {
    let bytes = bytes_of(&Frame::Ended(job()));
    assert_eq!(super::frames(&bytes[..0]).try_next().await.unwrap(), None);
    for cut in 1..bytes.len() {
        assert!(super::frames(&bytes[..cut]).try_next().await.is_err(), "cut at {cut}");
    }
}

proptest! {
    #[test]
    fn junk_never_panics(
        head: [u8; HEAD],
        kind: u8,
        junk in proptest::collection::vec(any::<u8>(), 0..100),
    ) {
        let _ = decode(&[&head[..], &junk].concat());
        if let Ok(frame) = Frame::decode(kind, junk.into()) {
            prop_assert_eq!(decode(&bytes_of(&frame)).unwrap(), Some(frame));
        }
    }
}
