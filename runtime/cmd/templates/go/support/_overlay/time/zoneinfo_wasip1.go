package time

import (
	"syscall"
	_ "time/tzdata"
)

// A container has no files with zones, so the module has them.
var platformZoneSources []string

// As on Linux, the local zone is UTC unless TZ names a known one.
func initLocal() {
	localLoc.name = "UTC"
	name, _ := syscall.Getenv("TZ")
	if name == "" {
		return
	}
	if zone, err := loadLocation(name, nil); err == nil {
		localLoc = *zone
	}
}
