//! A user record of ten fields, as a realistic value.

/// Returns the record with this id, as about 270 bytes of JSON.
pub(crate) fn json(id: u64, logins: u64) -> String {
    let (created_at, is_active) = (1_700_000_000 + id * 37, !id.is_multiple_of(7));
    let roles = [r#"["member"]"#, r#"["member","editor"]"#][id as usize % 2];
    let (house, town, zip) = (id % 997, id % 101, 10_000 + id % 80_000);
    let address = format!(
        r#"{{"street":"{house} Long Meadow Street","city":"Springfield {town}","zip":{zip}}}"#
    );
    let phone = match id % 3 {
        0 => format!(r#""+1555{id:07}""#),
        _ => "null".to_owned(),
    };
    format!(
        r#"{{"id":{id},"name":"Person Number {id}","email":"person.{id}@mail.example.org","created_at":{created_at},"logins":{logins},"is_active":{is_active},"roles":{roles},"address":{address},"phone":{phone},"deleted_at":null}}"#
    )
}
