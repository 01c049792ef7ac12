// Package support builds an archive of diagnostic data for support staff. The archive contains no
// secrets, because it includes only allowlisted message fields and log attributes. The caller
// supplies the parts.
package support

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

// Part is one file of a bundle.
type Part struct {
	Name  string
	About string // short description for README.txt
	// Get returns the part's content. It may return partial data together with an error.
	Get func(context.Context) ([]byte, error)
}

// Problem describes a part that could not be collected completely.
type Problem struct {
	Part    string
	Missing bool // no data was collected
	Why     error
}

func (p Problem) String() string {
	if p.Missing {
		return fmt.Sprintf("%s is missing: %v", p.Part, p.Why)
	}
	return fmt.Sprintf("%s: %v", p.Part, p.Why)
}

const intro = `Made by cairn support-bundle at %s.

It holds no passwords, keys or tokens, no descriptions, metadata or labels that users have typed, and no data.
Files that end in .json have one object per line.

`

// Bundle collects all parts concurrently, each within the timeout, and returns them as a compressed
// tar archive. The archive's README.txt lists the parts that failed.
func Bundle(ctx context.Context, now time.Time, timeout time.Duration, parts []Part) ([]byte, []Problem, error) {
	var out bytes.Buffer
	compressed := gzip.NewWriter(&out)
	archive := tar.NewWriter(compressed)
	add := func(name string, data []byte) error {
		header := &tar.Header{Name: "cairn-support/" + name, Mode: 0o600, Size: int64(len(data)), ModTime: now}
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		_, err := archive.Write(data)
		return err
	}
	var problems []Problem
	var readme strings.Builder
	fmt.Fprintf(&readme, intro, now.UTC().Format(time.RFC3339))
	var failed error
	for i, got := range collectParts(ctx, timeout, parts) {
		name := parts[i].Name
		fmt.Fprintf(&readme, "%-18s %s\n", name, parts[i].About)
		if got.err != nil {
			problems = append(problems, Problem{name, len(got.data) == 0, got.err})
		}
		if len(got.data) > 0 {
			failed = errors.Join(failed, add(name, got.data))
		}
	}
	if len(problems) > 0 {
		readme.WriteString("\nProblems:\n")
	}
	for _, problem := range problems {
		fmt.Fprintf(&readme, "- %s\n", problem)
	}
	failed = errors.Join(failed, add("README.txt", []byte(readme.String())), archive.Close(), compressed.Close())
	if failed != nil {
		return nil, nil, fmt.Errorf("support bundle: %w", failed)
	}
	return out.Bytes(), problems, ctx.Err()
}

type partResult struct {
	data []byte
	err  error
}

// collectParts fetches all parts concurrently. It abandons a part that hangs, for example on an
// unresponsive disk.
func collectParts(ctx context.Context, timeout time.Duration, parts []Part) []partResult {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	pending := make([]chan partResult, len(parts))
	for i, part := range parts {
		pending[i] = make(chan partResult, 1)
		go func() {
			data, err := part.Get(ctx)
			pending[i] <- partResult{data, err}
		}()
	}
	// Partial data is better than none, so each part gets one more second after the timeout to
	// return it.
	late, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	context.AfterFunc(ctx, func() { time.AfterFunc(time.Second, stop) })
	results := make([]partResult, len(parts))
	for i := range parts {
		select {
		case results[i] = <-pending[i]:
		case <-late.Done():
			results[i].err = fmt.Errorf("no answer within %s", timeout)
		}
	}
	return results
}
