// Command manual writes cairn's man pages into a directory. It is a packaging tool and is not
// shipped.
package main

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn/cmd/cairn/cli"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: manual DIR")
		os.Exit(2)
	}
	for name, text := range cli.Manual() {
		if err := os.WriteFile(filepath.Join(os.Args[1], name), []byte(text), 0o644); err != nil {
			fmt.Fprintln(os.Stderr, "manual:", err)
			os.Exit(1)
		}
	}
}
