-- What each role, and PUBLIC, can do with the lock table. $1 is its schema and $2 its name.
WITH locks AS (
    SELECT c.oid, c.relowner, c.relacl, n.nspowner
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE n.nspname = $1::name AND c.relname = $2::name
),
roles AS (
    SELECT oid, rolname, rolcanlogin, rolsuper, rolcreaterole,
        -- A superuser has the privileges of every role.
        rolname <> current_user AND NOT current_setting('is_superuser')::bool
            AND pg_has_role(oid, 'USAGE') AS is_own_group
    FROM pg_roles
),
grants AS (
    SELECT grantee, privilege_type, true AS is_on_table
    FROM locks CROSS JOIN aclexplode(relacl)
    UNION
    SELECT grantee, privilege_type, false
    FROM locks JOIN pg_attribute ON attrelid = locks.oid CROSS JOIN aclexplode(attacl)
    WHERE NOT attisdropped
),
-- The roles that can write without being a member of another.
sources AS (
    SELECT r.oid, r.rolname,
        r.is_own_group OR r.oid <> locks.relowner AND r.oid IN (
            SELECT grantee FROM grants WHERE is_on_table AND privilege_type = 'UPDATE'
        ) AS makes_clients
    FROM roles r CROSS JOIN locks
    WHERE r.rolsuper OR r.oid = locks.relowner OR r.rolname = 'pg_write_all_data' OR r.oid IN (
        SELECT grantee FROM grants
        WHERE privilege_type IN ('INSERT', 'UPDATE', 'DELETE', 'TRUNCATE', 'TRIGGER')
    )
)
SELECT
    coalesce(quote_ident(r.rolname), 'PUBLIC') AS name,
    coalesce(r.rolsuper OR r.oid = locks.relowner OR r.rolname = current_user OR r.is_own_group, false)
        AS is_expected,
    coalesce(r.rolcanlogin, false) AS can_log_in,
    coalesce(r.rolcreaterole, false) AS manages_roles,
    coalesce(pg_has_role(r.oid, locks.nspowner, 'MEMBER'), false) AS owns_schema,
    coalesce(r.oid, 0) IN (SELECT grantee FROM grants WHERE privilege_type = 'SELECT')
        AS has_grant_to_read,
    has_any_column_privilege(subject, locks.oid, 'SELECT') AS may_read,
    has_any_column_privilege(subject, locks.oid, 'INSERT, UPDATE')
        OR has_table_privilege(subject, locks.oid, 'DELETE, TRUNCATE, TRIGGER') AS may_write,
    EXISTS (SELECT FROM sources s WHERE s.makes_clients AND pg_has_role(r.oid, s.oid, 'USAGE'))
        AS has_client_privileges,
    -- A member that does not inherit a role's privileges can still get them, as with SET ROLE.
    ARRAY(
        SELECT quote_ident(s.rolname) FROM sources s WHERE pg_has_role(r.oid, s.oid, 'MEMBER')
        ORDER BY 1
    ) AS sources
FROM (SELECT rolname FROM roles UNION ALL SELECT 'public') subjects (subject)
LEFT JOIN roles r ON r.rolname = subject
CROSS JOIN locks
ORDER BY 1
