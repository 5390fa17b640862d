-- The grants by which a role other than the owner can change the lock table. $1 is its schema and
-- $2 its name. A null `column_name` means the whole table, and a null `grantor` means the owner.
SELECT
    CASE grantee WHEN 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(grantee)) END AS grantee,
    quote_ident(pg_get_userbyid(nullif(grantor, c.relowner))) AS grantor,
    privilege_type AS privilege,
    column_name
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
CROSS JOIN LATERAL (
    SELECT NULL AS column_name, c.relacl AS acl
    UNION ALL
    SELECT quote_ident(attname), attacl FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped
) acls
CROSS JOIN aclexplode(acl)
WHERE n.nspname = $1::name AND c.relname = $2::name AND grantee <> c.relowner
    AND privilege_type IN ('INSERT', 'UPDATE', 'DELETE', 'TRUNCATE', 'TRIGGER')
ORDER BY 1, 2, 3, 4
