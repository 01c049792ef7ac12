package main

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// passedFile has a sorted line "UNIT COMMIT" for the last pass of each unit.
const passedFile = ".ci/passed"

// readPasses returns the commit of each unit in passedFile.
func (r repository) readPasses() (map[string]string, error) {
	data, err := os.ReadFile(filepath.Join(string(r), passedFile))
	if err != nil {
		return nil, err
	}
	passes, format := map[string]string{}, regexp.MustCompile(`^(\S+) ([0-9a-f]{7,})\n?$`)
	for line := range strings.Lines(string(data)) {
		match := format.FindStringSubmatch(line)
		if match == nil {
			return nil, fmt.Errorf("%s: line %q: want a unit and the hash of a commit", passedFile, line)
		}
		passes[match[1]] = match[2]
	}
	return passes, nil
}

// savePass sets the unit's line in passedFile. An empty hash removes it.
func (r repository) savePass(unit, hash string) error {
	passes, err := r.readPasses()
	if err != nil {
		return err
	}
	passes[unit] = hash
	var text []byte
	for _, name := range slices.Sorted(maps.Keys(passes)) {
		if passes[name] != "" {
			text = fmt.Appendf(text, "%s %.12s\n", name, passes[name])
		}
	}
	path := filepath.Join(string(r), passedFile)
	file, err := os.CreateTemp(filepath.Dir(path), ".new")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	_, err = file.Write(text)
	if err := errors.Join(err, file.Chmod(0o644), file.Sync(), file.Close()); err != nil {
		return err
	}
	return os.Rename(file.Name(), path)
}
