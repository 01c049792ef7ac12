package settings

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/newpool"
	"github.com/cairn-storage/cairn/drivers/mounts"
	"github.com/cairn-storage/cairn/internal/seal"
)

// An open repository is opened again after reopenInterval, and its directory is polled in between.
const (
	reopenInterval = 5 * time.Minute
	pollInterval   = 5 * time.Second
)

// Repositories are the cluster's backup repositories on one node.
type Repositories struct {
	NodeName string
	Key      seal.Key // opens the secrets of a setting
	Cache    string   // restic's cache directory
	Store    *Store
	File     File
	// Reserved returns the directories and ZFS datasets that have the node's other data.
	Reserved func() (dirs, datasets []string)

	pathChecks singleflight.Group
}

// Describe returns the repository that a setting describes.
func (s *Repositories) Describe(row *cairn.Setting) (backup.Repository, error) {
	name, _ := row.Repository()
	secrets, err := s.Key.OpenRepository(row)
	retention, retentionErr := row.AppendOnly()
	return backup.Repository{
		Name: name, Node: s.NodeName, Location: row.Values[cairn.SettingLocation], Secrets: backup.Secrets(secrets), Cache: s.Cache, AppendOnly: retention,
	}, errors.Join(err, retentionErr)
}

// Accepted returns the repositories that this node has accepted, by name.
func (s *Repositories) Accepted() map[string]backup.Repository {
	all := make(map[string]backup.Repository)
	for _, row := range s.Saved() {
		// The reconciler reports secrets that cannot be opened.
		if repository, err := s.Describe(row); err == nil {
			all[repository.Name] = repository
		}
	}
	return all
}

// Saved returns the settings of the repositories that the node's file does not have.
func (s *Repositories) Saved() (rows []*cairn.Setting) {
	for _, section := range slices.Sorted(maps.Keys(s.Store.savedRows())) {
		if row := s.Store.Saved(section); row != nil && !s.File.HasSection(section) {
			if _, ok := row.Repository(); ok {
				rows = append(rows, row)
			}
		}
	}
	return rows
}

// apply makes a repository usable, or unusable if row is nil. One that cannot be opened is
// usable too, so that its backups fail with the true reason and succeed as soon as it is back.
func (s *Repositories) apply(ctx context.Context, section string, row *cairn.Setting) error {
	if row == nil {
		return s.Store.save(section, nil)
	}
	repository, err := s.Check(ctx, row)
	if err == nil {
		err = s.Store.save(section, row)
	}
	if err == nil {
		_, err = repository.Check(ctx)
	}
	return err
}

// waitForRepositoryCheck returns when an open repository should be checked again. Opening it takes
// half a second of CPU time, whereas it is cheap to notice that a directory is not mounted.
func waitForRepositoryCheck(ctx context.Context, location string) {
	ctx, cancel := context.WithTimeout(ctx, reopenInterval)
	defer cancel()
	if filepath.IsAbs(location) {
		go func() { // A mount that hangs must block only this goroutine.
			defer cancel()
			first, _ := os.Stat(filepath.Join(location, "config")) // After an error, no file is the same.
			for ctx.Err() == nil {
				<-time.After(pollInterval)
				if now, err := os.Stat(filepath.Join(location, "config")); err != nil || !os.SameFile(first, now) {
					return
				}
			}
		}()
	}
	<-ctx.Done()
}

// Check is like Describe, but rejects a location that this node must not use.
func (s *Repositories) Check(ctx context.Context, row *cairn.Setting) (backup.Repository, error) {
	r, err := s.Describe(row)
	if err == nil {
		err = CheckLocation(r.Name, r.Location)
	}
	if err != nil || !filepath.IsAbs(r.Location) {
		return r, err
	}
	// A mount whose server is gone blocks without a limit, and must not collect a thread for each attempt.
	resolved := s.pathChecks.DoChan(r.Name+r.Location, func() (any, error) { return nil, s.checkDir(r.Name, r.Location) })
	select {
	case result := <-resolved:
		err = result.Err
	case <-ctx.Done():
		err = fmt.Errorf("does not respond; check its mount: %w", cairn.ErrTimeout)
	}
	if err != nil {
		return r, fmt.Errorf("repository %s: %s on node %s: %w", r.Name, r.Location, r.Node, err)
	}
	return r, nil
}

// checkDir rejects a link to a system directory, and a place that has other data of Cairn.
func (s *Repositories) checkDir(name, location string) error {
	dir, err := resolvePath(location)
	if err != nil {
		return err
	}
	isAllowed := slices.ContainsFunc(repositoryRoots(), func(root string) bool {
		resolved, err := resolvePath(root)
		return err == nil && isBelow(dir, resolved)
	})
	if !isAllowed {
		return fmt.Errorf("is a link to %s; name a directory on the storage for backups: %w", dir, cairn.ErrInvalid)
	}
	taken, datasets := s.Reserved()
	for _, row := range s.Saved() {
		if row.Ref().Name != name {
			taken = append(taken, row.Values[cairn.SettingLocation])
		}
	}
	mounted, err := mounts.Read("/proc/self/mountinfo")
	if err != nil {
		return err
	}
	for _, dataset := range datasets {
		for point, m := range mounted {
			if m.Type == "zfs" && strings.HasPrefix(m.Source+"/", dataset+"/") {
				taken = append(taken, point)
			}
		}
	}
	for _, other := range taken {
		// Only the location is resolved: a pool whose disk hangs must not keep backups from being restored.
		if newpool.Overlaps(location, other) || newpool.Overlaps(dir, other) {
			return fmt.Errorf("overlaps %s, which has other data of Cairn; name another directory: %w", other, cairn.ErrInvalid)
		}
	}
	return nil
}

// resolvePath resolves the symbolic links in the part of an absolute path that exists.
func resolvePath(path string) (string, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if parent := filepath.Dir(filepath.Clean(path)); errors.Is(err, fs.ErrNotExist) && parent != path {
		resolved, err = resolvePath(parent)
		resolved = filepath.Join(resolved, filepath.Base(path))
	}
	return resolved, err
}

// repositoryRoots returns the directories below which a repository of the cluster may be.
func repositoryRoots() []string { return []string{"/mnt", "/media", "/srv", "/var/backups"} }

// CheckLocation is stricter than the check of a node's file, whose author is root there.
// Restic passes the user and host of an SFTP location to ssh, where an option could name a program.
// The errors do not quote the location, because it may contain a password.
func CheckLocation(name, location string) error {
	const host = `(\w[\w.-]*|\[[0-9a-fA-F:]+\])`
	remote := regexp.MustCompile(`^(sftp:(\w[\w.-]*@)?` + host + `:[\w/][^@]*|sftp://(\w[\w.-]*@)?` + host + `(:\d+)?/[^@]+|s3:(https?://)?` + host + `(:\d+)?/[^@]+|` +
		`rest:https?://` + host + `(:\d+)?(/[\w./~-]*)?)$`)
	switch {
	case remote.MatchString(location):
		return nil
	case !filepath.IsAbs(location):
		return fmt.Errorf("repository %s: location: want s3:https://HOST/BUCKET, rest:https://HOST/PATH, sftp:USER@HOST:/PATH or an absolute path, without a password: %w", name, cairn.ErrInvalid)
	case !slices.ContainsFunc(repositoryRoots(), func(root string) bool { return isBelow(location, root) }):
		return fmt.Errorf("repository %s: location: a directory must be below one of %s: %w", name, strings.Join(repositoryRoots(), ", "), cairn.ErrInvalid)
	}
	return nil
}

func isBelow(path, dir string) bool {
	return strings.HasPrefix(filepath.Clean(path), filepath.Clean(dir)+"/")
}
