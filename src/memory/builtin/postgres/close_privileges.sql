-- Runs the statements that create a store. Then revokes from other roles whatever default privileges have given them on
-- the new tables, sequences and functions.
DECLARE
  home oid := (SELECT oid FROM pg_namespace WHERE nspname = current_schema());
  old_relations oid[] := ARRAY(SELECT oid FROM pg_class WHERE relnamespace = home);
  old_functions oid[] := ARRAY(SELECT oid FROM pg_proc WHERE pronamespace = home);
  granted record;
BEGIN
  {statements}

  FOR granted IN
    SELECT format('TABLE %s', c.oid::regclass) AS object, a.grantee
    FROM pg_class c, aclexplode(c.relacl) a
    WHERE c.relnamespace = home AND starts_with(c.relname, 'redfence_') AND c.oid <> ALL (old_relations)
      AND a.grantee <> c.relowner
    UNION
    SELECT format('FUNCTION %s', p.oid::regprocedure), a.grantee
    FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
    WHERE p.pronamespace = home AND starts_with(p.proname, 'redfence_') AND p.oid <> ALL (old_functions)
      AND a.grantee <> p.proowner
  LOOP
    EXECUTE format('REVOKE ALL ON %s FROM %s', granted.object, coalesce(nullif(granted.grantee, 0)::regrole::text, 'PUBLIC'));
  END LOOP;
END;
