package backup

// This file finds and names the files that a backup cannot save, or a restore cannot write.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

const (
	// maxPathLength leaves room for the share's directory, because restic restores by absolute paths.
	maxPathLength = unix.PathMax - 1 - 256
	// maxOmissions limits the files that are logged, and maxNamed those in a message.
	maxOmissions, maxNamed = 1000, 3
	// omissionsVersion is the first command version whose nodes know that a backup can be incomplete.
	omissionsVersion = 11
)

// saveFiles backs up the files that can be saved, and logs the others.
func (s *Store) saveFiles(ctx context.Context, r *Repository, b Backup, dir string) (Backup, error) {
	if r.shared == nil || r.shared.member.View().CommandVersion() < omissionsVersion {
		return r.SaveFiles(ctx, b, dir)
	}
	omitted := &omissions{causes: make(map[string]error)}
	saved, err := r.saveFiles(ctx, b, dir, omitted)
	for _, text := range omitted.describe() {
		// The support bundle omits what follows the repository's name.
		s.Logger.Warn("backup: a file cannot be saved", "share", b.Of.Name, "error", "backup to repository "+r.Name+": "+text)
	}
	return saved, err
}

// omissions are the files that a backup lacks. Only exist and String accept nil.
type omissions struct {
	mu         sync.Mutex
	causes     map[string]error // by path; nil if the cause is unknown or the path's length
	unreadable string           // the path for which addIfUnreadable has returned true
}

func (o *omissions) exist() bool { return o != nil && len(o.causes) > 0 }

func (o *omissions) add(path string, cause error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.causes[path] == nil && len(o.causes) < maxOmissions {
		o.causes[path] = cause
	}
}

// addIfUnreadable tells a fault of the file from one of the repository. Restic 0.14 reports both
// alike, and without the cause.
func (o *omissions) addIfUnreadable(ctx context.Context, dir, path string) bool {
	err := readToEnd(ctx, dir, path)
	if err == nil || errors.Is(err, fs.ErrNotExist) || ctx.Err() != nil {
		return false
	}
	o.add(path, err)
	o.unreadable = path
	return true
}

func readToEnd(ctx context.Context, dir, path string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	if info, err := root.Lstat(path); err != nil || !info.Mode().IsRegular() {
		return err
	}
	file, err := root.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	defer context.AfterFunc(ctx, func() { file.Close() })()
	_, err = io.Copy(io.Discard, file)
	return err
}

func (o *omissions) describe() (texts []string) {
	for _, path := range slices.Sorted(maps.Keys(o.causes)) {
		texts = append(texts, describeOmission(path, o.causes[path]))
	}
	return texts
}

func (o *omissions) String() string {
	if !o.exist() {
		return ""
	}
	texts := o.describe()
	text := strings.Join(texts[:min(len(texts), maxNamed)], "; ")
	if len(texts) > maxNamed {
		text += fmt.Sprintf("; the node's log names %d more", len(texts)-maxNamed)
	}
	return text
}

func describeOmission(path string, cause error) string {
	if len(path) > maxPathLength {
		return fmt.Sprintf("%s has more than %d bytes", quotePath(path), maxPathLength)
	}
	if errno, ok := errors.AsType[unix.Errno](cause); ok {
		return fmt.Sprintf("%s cannot be read (%v)", quotePath(path), errno)
	}
	return quotePath(path) + " cannot be read"
}

// quotePath retains the start of a long path, which leads to its folder, and the end.
func quotePath(path string) string {
	const part = 80
	if len(path) > 2*part {
		path = strings.ToValidUTF8(path[:part]+"…"+path[len(path)-part:], "")
	}
	return fmt.Sprintf("%q", path)
}

// skippedError is the cause for which a backup that must be complete was stopped.
type skippedError struct {
	error
	path string
}

func (e *skippedError) Unwrap() error { return e.error }

// parseSkippedPath returns the path below dir, if a line of restic's stderr reports a skipped file.
func parseSkippedPath(line, dir string) (path string, isSkipped bool) {
	var message struct {
		Kind   string `json:"message_type"`
		During string `json:"during"`
		Item   string `json:"item"`
	}
	if json.Unmarshal([]byte(line), &message) != nil || message.Kind != "error" || message.During != "archival" {
		return "", false
	}
	resolved, _ := filepath.EvalSymlinks(dir) // After an error, the path only keeps its prefix.
	return strings.TrimPrefix(strings.TrimPrefix(message.Item, dir+"/"), resolved+"/"), true
}

// markFailedRuns marks a backup as incomplete if a later one of its task is. Restic has then
// committed it before it could be killed, and its deletion has failed. all is sorted by age.
func markFailedRuns(all []Backup) {
	omitted := make(map[cairn.TaskID]string)
	for i, b := range slices.Backward(all) {
		if b.Omitted != "" && b.Task != "" {
			omitted[b.Task] = b.Omitted
		} else if b.Omitted == "" {
			all[i].Omitted = omitted[b.Task]
		}
	}
}

// longPathErrors finds out whether a restore has failed only for paths that exceed the kernel's
// limit together with the target directory.
type longPathErrors struct {
	count  int
	first  string
	areAll bool
}

func (e *longPathErrors) addLine(line, dir string) {
	if strings.Contains(line, fmt.Sprintf("Fatal: There were %d errors", e.count)) {
		e.areAll = e.count > 0
	}
	end := strings.LastIndex(line, ": "+unix.ENAMETOOLONG.Error())
	if end < 0 || end+len(dir) < unix.PathMax { // Some lines have only the path below dir.
		return
	}
	if e.count++; e.count == 1 {
		_, path, isAbsolute := strings.Cut(line[:end], dir+"/")
		if !isAbsolute {
			_, path, _ = strings.Cut(line[:end], "/")
		}
		e.first = quotePath(path)
	}
}
