//! The two logs of SQLite. A rollback journal has the old pages of an unfinished transaction, and a
//! write-ahead log the new pages of finished ones.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;

use super::LOCK_PAGE;

const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];

/// Its lowest bit says whether the checksums read words as big-endian.
const WAL_MAGIC: u32 = 0x377f_0682;

/// Bytes of the header of a write-ahead log, and of that of each frame.
const WAL_HEADER: usize = 32;
const FRAME_HEADER: usize = 24;

/// The header of a journal that is written here is padded to so many bytes.
const SECTOR: u32 = 512;

/// `None` if the file ends before.
fn read(file: &File, at: u64, len: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = vec![0; len];
    match file.read_exact_at(&mut bytes, at) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| Some(bytes)),
    }
}

fn number(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |it| u32::from_be_bytes(*it))
}

fn is_page_size(size: u32) -> bool {
    size.is_power_of_two() && (512..=65_536).contains(&size)
}

fn journal_sum(nonce: u32, page: &[u8]) -> u32 {
    page.iter().rev().skip(199).step_by(200).fold(nonce, |sum, it| sum.wrapping_add((*it).into()))
}

/// Undoes the transaction of a journal. Returns whether that is still the same one.
pub(super) fn roll_back(journal: &File, database: &File) -> io::Result<bool> {
    let first = read(journal, 0, 28)?;
    // SQLite writes the magic number before it changes the database.
    let Some(first) = first.filter(|it| it.starts_with(&JOURNAL_MAGIC)) else { return Ok(true) };
    let [pages, sector, size] = [16, 20, 24].map(|at| number(&first, at));
    if !is_page_size(size) || !is_page_size(sector) {
        return Err(io::Error::other("its journal is damaged"));
    }
    let mut at = 0;
    'segments: while let Some(header) = read(journal, at, 28)?
        && header.starts_with(&JOURNAL_MAGIC)
    {
        at += u64::from(sector);
        for _ in 0..number(&header, 8) {
            let Some(record) = read(journal, at, size as usize + 8)? else { break 'segments };
            let (page, sum) = record[4..].split_at(size as usize);
            let Some(index) = number(&record, 0).checked_sub(1) else { break 'segments };
            if journal_sum(number(&header, 12), page) != number(sum, 0) {
                break 'segments;
            }
            database.write_all_at(page, u64::from(index) * u64::from(size))?;
            at += record.len() as u64;
        }
        at = at.next_multiple_of(sector.into());
    }
    database.set_len(u64::from(pages) * u64::from(size))?;
    Ok(read(journal, 0, 28)? == Some(first))
}

/// Writes a journal that restores `old` after any part of `new` was written over it.
pub(super) fn write_journal(old: &File, new: &File, journal: &File) -> io::Result<()> {
    let size = match number(&read(old, 16, 4)?.unwrap_or_default(), 0) >> 16 {
        1 => 65_536,
        size if is_page_size(size) => size,
        _ => return Err(io::Error::other("the database here is damaged")),
    };
    let pages = u32::try_from(old.metadata()?.len() / u64::from(size)).map_err(io::Error::other)?;
    let nonce = rand::random();
    let mut header = JOURNAL_MAGIC.to_vec();
    // The highest count means all records up to the end of the file.
    header.extend([u32::MAX, nonce, pages, SECTOR, size].map(u32::to_be_bytes).as_flattened());
    header.resize(SECTOR as usize, 0);
    let mut journal = BufWriter::new(journal);
    journal.write_all(&header)?;
    for index in 0..pages {
        let at = u64::from(index) * u64::from(size);
        let Some(page) = read(old, at, size as usize)? else { break };
        if index == 0 || at != LOCK_PAGE && read(new, at, page.len())?.as_ref() != Some(&page) {
            journal.write_all(&(index + 1).to_be_bytes())?;
            journal.write_all(&page)?;
            journal.write_all(&journal_sum(nonce, &page).to_be_bytes())?;
        }
    }
    journal.flush()
}

/// Applies the transactions of a write-ahead log. Returns whether that is still the same one.
pub(super) fn replay(wal: &File, database: &File) -> io::Result<bool> {
    let Some(header) = read(wal, 0, WAL_HEADER)? else { return Ok(true) };
    let size = number(&header, 8);
    if number(&header, 0) & !1 != WAL_MAGIC || !is_page_size(size) {
        return Ok(true);
    }
    let len = FRAME_HEADER + size as usize;
    if let Some((end, pages)) = last_commit(wal, &header, len)? {
        for at in (WAL_HEADER as u64..end).step_by(len) {
            let Some(frame) = read(wal, at, len)? else { return Ok(false) };
            let index = u64::from(number(&frame, 0).saturating_sub(1));
            database.write_all_at(&frame[FRAME_HEADER..], index * u64::from(size))?;
        }
        database.set_len(u64::from(pages) * u64::from(size))?;
    }
    Ok(read(wal, 0, WAL_HEADER)? == Some(header))
}

/// Where the last whole transaction ends, and how many pages the database has after it.
fn last_commit(wal: &File, header: &[u8], len: usize) -> io::Result<Option<(u64, u32)>> {
    let word = if number(header, 0) & 1 == 1 { u32::from_be_bytes } else { u32::from_le_bytes };
    let add = |sums: [u32; 2], bytes: &[u8]| {
        let (pairs, _) = bytes.as_chunks().0.as_chunks();
        pairs.iter().fold(sums, |[first, second], [one, other]| {
            let first = first.wrapping_add(word(*one)).wrapping_add(second);
            [first, second.wrapping_add(word(*other)).wrapping_add(first)]
        })
    };
    let mut sums = add([0; 2], &header[..24]);
    let mut last = None;
    for at in (WAL_HEADER as u64..wal.metadata()?.len()).step_by(len) {
        let Some(frame) = read(wal, at, len)? else { break };
        sums = add(add(sums, &frame[..8]), &frame[FRAME_HEADER..]);
        let is_valid =
            frame[8..16] == header[16..24] && sums == [16, 20].map(|at| number(&frame, at));
        if !is_valid || number(&frame, 0) == 0 {
            break;
        }
        if let pages @ 1.. = number(&frame, 4) {
            last = Some((at + len as u64, pages));
        }
    }
    Ok(last)
}
