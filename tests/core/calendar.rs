//! Conversion between dates and Unix time, in both directions.

use lockstep_core::calendar;

#[test]
fn every_second_has_one_date() {
    for (unix_s, date) in [
        (0, "1970-01-01T00:00:00"),
        (-1, "1969-12-31T23:59:59"),
        (951_782_399, "2000-02-28T23:59:59"),
        (951_782_400, "2000-02-29T00:00:00"),
        (1_709_251_199, "2024-02-29T23:59:59"),
        (4_107_542_399, "2100-02-28T23:59:59"),
        (4_107_542_400, "2100-03-01T00:00:00"),
        (253_402_300_799, "9999-12-31T23:59:59"),
        (-62_167_219_200, "0000-01-01T00:00:00"),
    ] {
        let civil = calendar::of_unix(unix_s);
        assert_eq!((civil.to_string().as_str(), calendar::unix_s(civil)), (date, unix_s));
    }
    assert_eq!(calendar::of_unix(i64::MAX).year(), 9999);
}
