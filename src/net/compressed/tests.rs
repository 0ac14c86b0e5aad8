//! Compressed streams in memory, and on lines of different speeds in paused time.

use std::time::Duration;

use futures::io::Cursor;
use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use rand::rngs::ChaCha12Rng;
use rand::{RngExt as _, SeedableRng as _};
use tokio_util::compat::TokioAsyncReadCompatExt as _;

use super::*;

async fn unpacked(sent: Vec<u8>) -> io::Result<Vec<u8>> {
    let mut read = Vec::new();
    Compressed::new(Cursor::new(sent), Level::new(true)).read_to_end(&mut read).await?;
    Ok(read)
}

#[tokio::test]
async fn any_writes_arrive_unchanged_through_any_buffer() {
    for (seed, room) in (0..).zip([3, 1_000, 1 << 20]) {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let lengths = [0, 1, SMALL - 1, SMALL, 5_000, (room * 300).min(BLOCK_MAX) + 1];
        let kinds = lengths.into_iter().flat_map(|len| [(len, 3), (len, 255)]);
        let writes: Vec<Vec<u8>> = kinds
            .map(|(len, most)| (0..len).map(|_| rng.random_range(0..=most)).collect())
            .collect();
        let ends: [_; 2] = tokio::io::duplex(room).into();
        let [mut near, mut far] = ends.map(|end| Compressed::new(end.compat(), Level::new(false)));
        let write = async {
            for bytes in &writes {
                near.write_all(bytes).await?;
            }
            near.close().await
        };
        let mut read = Vec::new();
        tokio::try_join!(write, far.read_to_end(&mut read)).unwrap();
        assert!(read == writes.concat());
    }
}

#[tokio::test]
async fn blocks_that_are_too_large_damaged_or_cut_are_refused() {
    let zeros = |len| {
        let packed = zstd::bulk::compress(&vec![0; len], 1).unwrap();
        block(ZSTD, packed.len(), &packed).to_vec()
    };
    assert_eq!(unpacked(zeros(BLOCK_MAX)).await.unwrap().len(), BLOCK_MAX);
    let heads = [(ZSTD, BLOCK_MAX + 1), (ZSTD, 3), (PLAIN, 0), (2, 3)]
        .map(|(kind, len)| block(kind, len, b"abc").to_vec());
    for sent in heads.into_iter().chain([zeros(BLOCK_MAX + 1), zeros(0)]) {
        assert_eq!(unpacked(sent).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
    let cut = unpacked(zeros(100)[..6].to_vec()).await;
    assert_eq!(cut.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

#[tokio::test(start_paused = true)]
async fn only_a_slow_line_gets_compressed_bytes() {
    let text = b"a line of text\n".repeat(600_000);
    for (pause_ms, is_slow) in [(1, false), (100, true)] {
        let (near, far) = tokio::io::duplex(BLOCK_MAX);
        let write = async {
            let mut near = Compressed::new(near.compat(), Level::new(true));
            near.write_all(&text).await.unwrap();
            near.close().await.unwrap();
        };
        let line = async {
            let (mut far, mut sent, mut buffer) = (far.compat(), Vec::new(), vec![0; BLOCK_MAX]);
            while let len @ 1.. = far.read(&mut buffer).await.unwrap() {
                sent.extend_from_slice(&buffer[..len]);
                tokio::time::advance(Duration::from_millis(pause_ms)).await;
            }
            sent
        };
        let ((), sent) = tokio::join!(write, line);
        assert_eq!([sent.len() < text.len() / 5, sent.len() > text.len()], [is_slow, !is_slow]);
        assert!(unpacked(sent).await.unwrap() == text);
    }
}
