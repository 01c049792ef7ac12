package main

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

// skipList has the patterns of the skips that CI accepts. The file .ci/skips describes the format.
type skipList []*regexp.Regexp

func readSkipList(file string) (list skipList, err error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	hasReason := false
	for i, line := range strings.Split(string(data), "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			hasReason = line != ""
			continue
		}
		if !hasReason {
			return nil, fmt.Errorf("%s:%d: the pattern has no reason; add a comment above it", file, i+1)
		}
		pattern, err := regexp.Compile(line)
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", file, i+1, err)
		}
		list = append(list, pattern)
	}
	return list, nil
}

// check returns an error that names the skipped tests which no pattern matches.
func (list skipList) check(checkName string, tests results) error {
	var unlisted []string
	for _, r := range tests {
		line := fmt.Sprintf("%s %s %s: %s", checkName, r.pkg, r.test, r.message)
		if r.verdict == skipped && !slices.ContainsFunc(list, func(p *regexp.Regexp) bool { return p.MatchString(line) }) {
			unlisted = append(unlisted, line)
		}
	}
	if len(unlisted) == 0 {
		return nil
	}
	return fmt.Errorf("skips that .ci/skips does not list:\n  %s", strings.Join(unlisted, "\n  "))
}
