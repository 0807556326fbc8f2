"""Shared and exclusive locks on a file's first byte, on Windows. The module `msvcrt` has only exclusive ones."""

import sys

if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes.wintypes import DWORD, HANDLE, LPVOID

    _FAIL_IMMEDIATELY = 1
    _EXCLUSIVE = 2

    # The structure OVERLAPPED has at most 32 bytes. If all are zero, it stands for the start of the file.
    _Overlapped = ctypes.c_uint64 * 4

    # This copy of the library is our own, so its argument types affect no other code.
    _kernel = ctypes.WinDLL("kernel32")
    _kernel.LockFileEx.argtypes = (HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
    _kernel.UnlockFileEx.argtypes = (HANDLE, DWORD, DWORD, DWORD, LPVOID)

    def try_lock(fd: int, shared: bool) -> bool:
        """Lock the file without waiting, and return whether that succeeded."""
        flags = _FAIL_IMMEDIATELY if shared else _FAIL_IMMEDIATELY | _EXCLUSIVE
        return bool(_kernel.LockFileEx(msvcrt.get_osfhandle(fd), flags, 0, 1, 0, _Overlapped()))

    def unlock(fd: int) -> None:
        """Unlock the file if ``fd`` has locked it."""
        _kernel.UnlockFileEx(msvcrt.get_osfhandle(fd), 0, 1, 0, _Overlapped())
