#!/bin/sh
set -e
if [ ! -x venv/bin/pip ]; then
  python3 -m venv venv || { echo "install Python 3.10 or later with venv, which is python3-venv on Debian" >&2; exit 1; }
fi
exec venv/bin/python -B -m support.build
