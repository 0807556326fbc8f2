"""Keep the former import path of `holdfast.doctor` working for existing programs."""

from ...doctor import DoctorReport as Report
from ...doctor import examine

__all__ = ["Report", "examine"]
