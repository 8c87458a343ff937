//! Splits a text into the pieces that are embedded.

/// The smallest common models read 256 tokens, and JSON takes one for about every two bytes.
pub(super) const DEFAULT_PIECE_BYTES: usize = 512;

pub(super) const MAX_PIECE_BYTES: usize = 128 << 10;

/// A piece of this size fits every model, so its rejection has another cause.
pub(super) const MIN_PIECE_BYTES: usize = 128;

/// The size at which `count` pieces cover the text: `preferred` if possible, and at most [`MAX_PIECE_BYTES`].
pub(super) fn covering_size(text: &str, preferred: usize, count: usize) -> usize {
    let mut size = preferred.max(text.len().div_ceil(count.max(1)));
    while size < MAX_PIECE_BYTES && split(text, size).count() > count.max(1) {
        size += size / 16;
    }
    size.min(MAX_PIECE_BYTES)
}

/// Consecutive pieces of at most `size` bytes.
pub(super) fn split(mut text: &str, size: usize) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let piece = first_piece(text, size);
        text = &text[piece.len()..];
        (!piece.is_empty()).then_some(piece)
    })
}

/// At most `size` bytes. It ends between lines, sentences or words, if the last quarter has such a place.
pub(super) fn first_piece(text: &str, size: usize) -> &str {
    if text.len() <= size {
        return text;
    }
    let piece = &text[..text.floor_char_boundary(size)];
    let ends = [piece.rfind('\n'), piece.rfind(". ").map(|stop| stop + 1), piece.rfind(char::is_whitespace)];
    ends.into_iter().flatten().find(|&end| end >= size / 4 * 3).map_or(piece, |end| &piece[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_grow_only_until_they_cover_the_text() {
        for word in ["word ", "A sentence of some length. ", "日本語"] {
            for repetitions in [1, 100, 1_200, 6_500, 50_000] {
                let text = word.repeat(repetitions);
                let size = covering_size(&text, DEFAULT_PIECE_BYTES, 32);
                assert_eq!(split(&text, size).take(32).collect::<String>(), text);
                assert!(size <= DEFAULT_PIECE_BYTES.max(text.len() / 27), "{size} for {}", text.len());
            }
        }
    }
}
