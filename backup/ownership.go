package backup

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// checkOwned must precede each change of a repository, including its locks. A restored cluster may be
// a rehearsal, and would then expire the backups of the cluster that still runs.
func (s *Store) checkOwned(repository string) error {
	if s.IsUnconfirmed == nil || !s.IsUnconfirmed() {
		return nil
	}
	return fmt.Errorf("repository %s: is read-only, because the cluster was restored; an administrator must confirm the restore, unless it is a rehearsal: %w", repository, cairn.ErrPrecondition)
}

// OpenOwned returns a repository that the cluster may change.
func (s *Store) OpenOwned(ctx context.Context, name string) (*Repository, error) {
	if err := s.checkOwned(name); err != nil {
		return nil, err
	}
	return s.openShared(ctx, name, nil)
}
