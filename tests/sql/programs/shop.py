"""usage: shop.py LIBRARY. Creates tables, commits, rolls back and joins. The PG... variables name the server."""

import importlib
import os
import sys


def driver(name):
    library = importlib.import_module(name)
    with library.connect("") as connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE items (id serial PRIMARY KEY, name text UNIQUE, tags text[], picture bytea)")
        cursor.executemany("INSERT INTO items (name, tags, picture) VALUES (%s, %s, %s)",
                           [(f"é{n}", ["a", "b"], bytes(range(256)) * n) for n in range(50)])  # fmt: skip
        connection.commit()
        try:
            cursor.execute("INSERT INTO items (name) VALUES (%s)", ["é1"])
            raise AssertionError("a duplicate was accepted")
        except library.IntegrityError:
            connection.rollback()
        with connection.cursor("on_the_server") as rows:
            rows.execute("SELECT name, tags, length(picture) FROM items ORDER BY id")
            assert list(rows) == [(f"é{n}", ["a", "b"], 256 * n) for n in range(50)]
    return library.__version__


def sqlalchemy():
    import sqlalchemy as sa
    from sqlalchemy import orm
    from sqlalchemy.dialects.postgresql import JSONB

    base = orm.declarative_base()

    class Customer(base):
        __tablename__ = "customers"
        id = sa.Column(sa.Integer, primary_key=True)
        details = sa.Column(JSONB)
        orders = orm.relationship("Order")

    class Order(base):
        __tablename__ = "orders"
        id = sa.Column(sa.Integer, primary_key=True)
        customer = sa.Column(sa.ForeignKey("customers.id"))

    engine = sa.create_engine("postgresql://")
    base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        session.add(Customer(details={"name": "Ann"}, orders=[Order(), Order()]))
        session.commit()
        session.query(Order).delete()
        session.rollback()
        assert session.query(Order).join(Customer).filter(Customer.details["name"].astext == "Ann").count() == 2
    assert sorted(sa.inspect(engine).get_table_names()) == ["customers", "orders"]
    return sa.__version__


def django():
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import connection, transaction

    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}},
                       INSTALLED_APPS=[f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions")], USE_TZ=True)  # fmt: skip
    django.setup()
    from django.contrib.auth.models import Group, User

    call_command("migrate", verbosity=0)
    User.objects.create(username="ann").groups.add(Group.objects.create(name="staff"))
    with transaction.atomic():
        User.objects.select_for_update().get().delete()
        transaction.set_rollback(True)
    assert User.objects.filter(groups__name="staff").count() == 1
    connection.creation.create_test_db(verbosity=0)  # as `manage.py test` does
    assert User.objects.count() == 0
    connection.creation.destroy_test_db(os.environ["PGDATABASE"], verbosity=0)
    return django.__version__


print({"sqlalchemy": sqlalchemy, "django": django}.get(sys.argv[1], lambda: driver(sys.argv[1]))())
