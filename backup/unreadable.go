package backup

// This file tells a damaged file from an outage. A disk reports damage as an I/O error, and so does
// a network file system whose server is gone. Restic retries both, for up to 15 minutes.

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	// maxLoadFailures is how often one restic process may fail to read a file before it is suspect.
	maxLoadFailures = 3
	// probeRounds is how often a suspect file must fail between successful reads of other files.
	probeRounds = 2
	// maxOtherFiles limits the search for a readable file, because a disk can damage several.
	maxOtherFiles = 4
	probeTimeout  = 10 * time.Minute
)

// The kinds of files, as restic's messages name them.
const (
	kindPack     = "data"
	kindIndex    = "index"
	kindSnapshot = "snapshot"
)

// failedLoadLine is how restic reports a failed read. It prints "failed" if it does not retry.
var failedLoadLine = regexp.MustCompile(`^Load\(<(data|index|snapshot)/(\w+)>, \d+, \d+\) (returned error|failed).*: (.*)$`)

// storedFile is a file of a repository. Its ID is abbreviated if it comes from a message.
type storedFile struct{ kind, id string }

// resticTypes returns the file's type in the arguments of "restic cat" and "restic list".
func (f storedFile) resticTypes() (cat, list string) {
	switch f.kind {
	case kindPack:
		return "pack", "packs"
	case kindSnapshot:
		return "snapshot", "snapshots"
	}
	return f.kind, f.kind
}

// unreadableError means that restic has opened a repository, but cannot read one of its files.
type unreadableError struct {
	file  storedFile
	cause string
}

func (e *unreadableError) Error() string {
	return fmt.Sprintf("%s file %.10s cannot be read: %.100s", e.file.kind, e.file.id, e.cause)
}

// watchLoads returns a function for the lines of restic's stderr. It calls report after every limit
// failures of one file, and when restic gives a file up.
func watchLoads(limit int, report func(*unreadableError)) func(line string) {
	failures := make(map[storedFile]int)
	return func(line string) {
		found := failedLoadLine.FindStringSubmatch(line)
		if found == nil {
			return
		}
		file := storedFile{found[1], found[2]}
		if failures[file]++; failures[file]%limit == 0 || found[3] == "failed" {
			report(&unreadableError{file, strings.ToValidUTF8(found[4], "?")})
		}
	}
}

// readFile reads a file from the storage, in up to limit attempts. It returns the SHA-256 of what
// restic prints, which is the ID of an intact pack.
func (r *Repository) readFile(ctx context.Context, file storedFile, limit int) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	ctx, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	digest := sha256.New()
	kind, _ := file.resticTypes()
	_, err := r.runRestic(ctx, resticCmd{
		args: []string{"cat", "--no-lock", kind, file.id}, hasNoCache: true, stdout: digest,
		stderr: &tool.Lines{Each: watchLoads(limit, func(e *unreadableError) { kill(&unreadableError{file, e.cause}) })},
	})
	if unreadable, ok := errors.AsType[*unreadableError](context.Cause(ctx)); ok {
		return "", unreadable
	}
	return hex.EncodeToString(digest.Sum(nil)), err
}

// confirmUnreadable returns an error about a suspect file, with its whole ID, if it stays unreadable
// while others can be read. Otherwise it returns nil, also if the probe itself fails: the caller's
// restic meets the same outage, and reports it.
func (r *Repository) confirmUnreadable(ctx context.Context, suspect storedFile) (confirmed *unreadableError) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := r.Check(ctx); err != nil { // Unlike a listing, this fails fast.
		return nil
	}
	_, kind := suspect.resticTypes()
	ids, err := r.listFiles(ctx, kind)
	i := slices.IndexFunc(ids, func(id string) bool { return strings.HasPrefix(id, suspect.id) })
	if err != nil || i < 0 {
		return nil
	}
	suspect.id = ids[i]
	others := slices.Delete(ids, i, i+1)
	for range probeRounds {
		_, err := r.readFile(ctx, suspect, maxLoadFailures)
		if !errors.As(err, &confirmed) || !r.canReadAny(ctx, suspect.kind, others) {
			return nil
		}
	}
	return confirmed
}

// canReadAny reports whether one of the files can be read at the first attempt. Without files, it
// reads the repository's configuration.
func (r *Repository) canReadAny(ctx context.Context, kind string, ids []string) bool {
	if len(ids) == 0 {
		_, err := r.Check(ctx)
		return err == nil
	}
	return slices.ContainsFunc(ids[:min(len(ids), maxOtherFiles)], func(id string) bool {
		_, err := r.readFile(ctx, storedFile{kind, id}, 1)
		return err == nil
	})
}

// probeSuspects examines the files that a running restic fails to read, and calls stop when one is
// confirmed. The caller passes restic's stderr to addLine, and calls wait after restic has exited.
func (r *Repository) probeSuspects(ctx context.Context, stop func()) (addLine func(string), wait func() *unreadableError) {
	suspects, result := make(chan storedFile, maxOtherFiles), make(chan *unreadableError, 1)
	go func() {
		defer close(result)
		for file := range suspects {
			if confirmed := r.confirmUnreadable(ctx, file); confirmed != nil {
				result <- confirmed
				stop()
				return
			}
		}
	}()
	addLine = watchLoads(maxLoadFailures, func(e *unreadableError) {
		select {
		case suspects <- e.file:
		default: // Restic reports the file again.
		}
	})
	return addLine, func() *unreadableError {
		close(suspects)
		return <-result
	}
}
