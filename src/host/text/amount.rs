//! Numbers as people write and read them: `2GiB`, `500 MB`, `1.5G`, `10k`, `100_000`.

/// Parses a count or a size. `k`, `M`, `G`, `T` and `P` are powers of 1000, and with an `i` of 1024. Case does not
/// matter, and `unit` may follow. A fraction is rounded up, because 0 often means that there is no limit.
pub fn parse(text: &str, unit: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase().replace('_', "");
    let text = text.strip_suffix(&unit.to_ascii_lowercase()).unwrap_or(&text);
    let (number, suffix) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let power = |letter: &u8| b"kmgtp".iter().position(|known| known == letter).map(|at| at as u32 + 1);
    let factor: u128 = match suffix.trim().as_bytes() {
        // Where points separate thousands, 100.000 must not become 100.
        [] if !number.contains('.') => 1,
        [letter] => 1_000_u128.pow(power(letter)?),
        [letter, b'i'] => 1_024_u128.pow(power(letter)?),
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    digits.checked_mul(factor)?.div_ceil(10_u128.checked_pow(fraction.len().try_into().ok()?)?).try_into().ok()
}

/// A size in its shortest exact form.
pub fn show_bytes(bytes: u64) -> String {
    let units = ["TiB", "TB", "GiB", "GB", "MiB", "MB", "KiB", "kB"].into_iter();
    let mut exact = units.filter_map(|unit| Some((parse(&format!("1{unit}"), "B")?, unit)));
    let (factor, unit) = exact.find(|(factor, _)| bytes > 0 && bytes.is_multiple_of(*factor)).unwrap_or((1, "B"));
    format!("{} {unit}", bytes / factor)
}

/// The rows that are among the `most` highest by any of their measures, in their order.
pub fn leading<T, const N: usize>(
    rows: &[T],
    most: usize,
    measures: impl Fn(&T) -> [u64; N],
) -> impl Iterator<Item = &T> {
    let all: Vec<[u64; N]> = rows.iter().map(measures).collect();
    let leads = move |at: usize, by: usize| {
        all[at][by] > 0 && (0..all.len()).filter(|&other| (all[other][by], at) > (all[at][by], other)).count() < most
    };
    rows.iter().enumerate().filter(move |(at, _)| (0..N).any(|by| leads(*at, by))).map(|(_, row)| row)
}
