from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="Invoice",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("is_paid", models.BooleanField(default=False)),
                ("fee_cents", models.IntegerField(default=0)),
                ("fence", models.BigIntegerField(default=0)),
            ],
        ),
    )
