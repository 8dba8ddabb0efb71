package main

import (
	"cmp"
	"fmt"
	"os"
)

// The Job fails if this panics, or exits with a status other than 0.
func main() {
	fmt.Printf("%s from Go, in a job\n", cmp.Or(os.Getenv("GREETING"), "Hello"))
}
