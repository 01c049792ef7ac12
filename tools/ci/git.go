package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// A repository is the root directory of a work tree.
type repository string

type commit struct {
	hash string
	date time.Time
}

// list runs a git command that ends each item of its output with a NUL.
func (r repository) list(args ...string) ([]string, error) {
	out, err := commandOutput(string(r), "git", args...)
	return strings.FieldsFunc(string(out), func(c rune) bool { return c == 0 }), err
}

// readHistory returns HEAD and then its ancestors, as far as this clone has them.
func (r repository) readHistory() (history []commit, err error) {
	items, err := r.list("log", "-z", "--no-show-signature", "--date-order", "--format=%H %cI")
	if err != nil {
		return nil, err
	}
	for _, item := range items {
		hash, text, _ := strings.Cut(item, " ")
		date, err := time.Parse(time.RFC3339, text)
		if err != nil {
			return nil, fmt.Errorf("commit %s: %w", hash, err)
		}
		history = append(history, commit{hash, date})
	}
	return history, nil
}

// listChanges returns the files in which the work tree differs from the commit.
func (r repository) listChanges(hash string) ([]string, error) {
	tracked, err := r.list("diff", "-z", "--name-only", "--no-renames", hash, "--")
	if err != nil {
		return nil, err
	}
	untracked, err := r.list("ls-files", "-z", "--others", "--exclude-standard")
	return slices.DeleteFunc(append(tracked, untracked...), func(file string) bool { return file == passedFile }), err
}
