"""Keep the former import path of `holdfast.doctor.machine` working for existing programs."""

from ...doctor.machine import Pauses as Pauses
from ...doctor.machine import examine as examine
from ...doctor.machine import watch_pauses as watch_pauses
