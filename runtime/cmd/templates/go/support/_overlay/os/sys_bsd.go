package os

import "internal/stringslite"

func hostname() (string, error) {
	line, err := ReadFile("/etc/hostname")
	return stringslite.TrimSuffix(string(line), "\n"), err
}
