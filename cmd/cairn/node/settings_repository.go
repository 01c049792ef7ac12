package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/mounts"
	"github.com/cairn-storage/cairn/internal/assembly"
	"github.com/cairn-storage/cairn/internal/seal"
)

const repositoryCheckInterval = 5 * time.Minute

// clusterRepository returns the repository that a setting describes.
func (n *Node) clusterRepository(row *cairn.Setting) (backup.Repository, error) {
	id := n.member.Identity()
	name, _ := row.Repository()
	secrets, err := seal.Key(id.ClusterKey).OpenRepository(row)
	return backup.Repository{
		Name: name, Node: id.Name, Location: row.Values[cairn.SettingLocation], Secrets: backup.Secrets(secrets), Cache: n.config.resticCache(),
	}, err
}

// clusterRepositories returns the cluster's repositories that this node has accepted.
func (n *Node) clusterRepositories() map[string]backup.Repository {
	all := make(map[string]backup.Repository)
	for _, row := range n.savedRepositories() {
		// applyRepository reports secrets that cannot be opened.
		if repository, err := n.clusterRepository(row); err == nil {
			all[repository.Name] = repository
		}
	}
	return all
}

// savedRepositories returns the settings of the repositories that the node's file does not have.
func (n *Node) savedRepositories() (rows []*cairn.Setting) {
	for _, section := range slices.Sorted(maps.Keys(n.settings.savedRows())) {
		if row := n.settings.saved(section); row != nil && !n.config.hasSection(section) {
			if _, ok := row.Repository(); ok {
				rows = append(rows, row)
			}
		}
	}
	return rows
}

// applyRepository makes a repository usable, or unusable if row is nil. One that cannot be opened is
// usable too, so that its backups fail with the true reason and succeed as soon as it is back.
func (n *Node) applyRepository(ctx context.Context, section string, row *cairn.Setting) error {
	if row == nil {
		return n.settings.save(section, nil)
	}
	repository, err := n.checkedRepository(ctx, row)
	if err == nil {
		err = n.settings.save(section, row)
	}
	if err == nil {
		_, err = repository.Check(ctx)
	}
	return err
}

// waitForRepositoryCheck returns when an open repository should be checked again. Opening it takes
// half a second of CPU time, whereas it is cheap to notice that a directory is not mounted.
func waitForRepositoryCheck(ctx context.Context, location string) {
	ctx, cancel := context.WithTimeout(ctx, repositoryCheckInterval)
	defer cancel()
	if filepath.IsAbs(location) {
		go func() { // A mount that hangs must block only this goroutine.
			defer cancel()
			first, _ := os.Stat(filepath.Join(location, "config")) // After an error, no file is the same.
			for ctx.Err() == nil {
				<-time.After(assembly.CheckInterval)
				if now, err := os.Stat(filepath.Join(location, "config")); err != nil || !os.SameFile(first, now) {
					return
				}
			}
		}()
	}
	<-ctx.Done()
}

// checkedRepository is like clusterRepository, but rejects a location that this node must not use.
func (n *Node) checkedRepository(ctx context.Context, row *cairn.Setting) (backup.Repository, error) {
	r, err := n.clusterRepository(row)
	if err == nil {
		err = checkRepositoryLocation(r.Name, r.Location)
	}
	if err != nil || !filepath.IsAbs(r.Location) {
		return r, err
	}
	// A mount whose server is gone blocks without a limit, and must not collect a thread for each attempt.
	resolved := n.pathChecks.DoChan(r.Name+r.Location, func() (any, error) { return nil, n.checkRepositoryDir(r.Name, r.Location) })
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

// checkRepositoryDir rejects a link to a system directory, and a place that has other data of Cairn.
func (n *Node) checkRepositoryDir(name, location string) error {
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
	taken := []string{n.config.DataDir, ganesha.DefaultConfig().Root}
	if nfs := n.config.NFS; nfs != nil {
		taken = append(taken, nfs.Root)
	}
	for _, row := range n.savedRepositories() {
		if row.Ref().Name != name {
			taken = append(taken, row.Values[cairn.SettingLocation])
		}
	}
	mounted, err := mounts.Read("/proc/self/mountinfo")
	if err != nil {
		return err
	}
	for _, pool := range n.config.withPools(n.pools.added()).Pools {
		taken = append(taken, pool.Path)
		for point, m := range mounted {
			if pool.ZFS != nil && m.Type == "zfs" && strings.HasPrefix(m.Source+"/", pool.ZFS.Dataset+"/") {
				taken = append(taken, point)
			}
		}
	}
	for _, other := range taken {
		// Only the location is resolved: a pool whose disk hangs must not keep backups from being restored.
		if overlaps(location, other) || overlaps(dir, other) {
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
