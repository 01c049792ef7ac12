package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// maxKeys must stay below 20, because restic tries no more keys than that. Further ones could hide
// the owner's key even on a server that rejects deletions.
const maxKeys = 8

// passwordError means that no key of a repository has the password.
type passwordError struct{ error }

func (e passwordError) Unwrap() error { return e.error }

func isWrongPassword(err error) bool {
	_, ok := errors.AsType[passwordError](err)
	return ok
}

func (r *Repository) withPassword(password string) *Repository {
	other := *r
	other.PasswordFile, other.Secrets.Password, other.currentPassword = "", password, nil
	return &other
}

// AddPassword returns nil when the password opens the repository. It adds a key unless one has it.
func (r *Repository) AddPassword(ctx context.Context, password string) error {
	if _, err := r.withPassword(password).Check(ctx); !isWrongPassword(err) {
		return err
	}
	if _, err := r.Check(ctx); err != nil {
		return err
	}
	keys, err := r.listFiles(ctx, "keys")
	if err != nil {
		return err
	}
	if len(keys) >= maxKeys {
		return fmt.Errorf("repository %s: has %d keys, and the cluster adds none beyond %d; remove unused ones with restic key remove: %w", r.Name, len(keys), maxKeys, cairn.ErrPrecondition)
	}
	if err := retryWhileLocked(ctx, func() error {
		return r.runShared(ctx, resticCmd{args: []string{"key", "add", "--new-password-file", "/dev/stdin"}, stdin: strings.NewReader(password)})
	}); err != nil {
		return err
	}
	_, err = r.withPassword(password).Check(ctx)
	return err
}

// RemoveOldPassword returns nil when Secrets.OldPassword no longer opens the repository. Restic
// never removes the key that it has used, so the current password keeps working.
func (r *Repository) RemoveOldPassword(ctx context.Context) error {
	if _, err := r.Check(ctx); err != nil {
		return err
	}
	for removed := ""; ; {
		id, err := r.withPassword(r.Secrets.OldPassword).findKey(ctx)
		switch {
		case isWrongPassword(err):
			return nil
		case err != nil:
			return err
		case id == removed:
			return fmt.Errorf("repository %s: key %s was not removed; let node %s delete files there: %w", r.Name, id, r.Node, cairn.ErrPrecondition)
		}
		if err := retryWhileLocked(ctx, func() error { return r.runExclusive(ctx, resticCmd{args: []string{"key", "remove", id}}) }); err != nil {
			return err
		}
		removed = id
	}
}

// retryWhileLocked outlasts a short backup, such as that of the state, which a new password causes.
func retryWhileLocked(ctx context.Context, run func() error) error {
	for start := time.Now(); ; {
		if err := run(); !errors.Is(err, cairn.ErrBusy) || time.Since(start) > rewriteWait || pause(ctx, time.Second) != nil {
			return err
		}
	}
}

// findKey returns the ID of a key that has the repository's password.
func (r *Repository) findKey(ctx context.Context) (string, error) {
	type key struct {
		ID        string `json:"id"`
		IsCurrent bool   `json:"current"`
	}
	var keys []key
	output, err := r.runRestic(ctx, resticCmd{args: []string{"key", "list", "--no-lock"}})
	if err != nil {
		return "", err
	}
	if err := json.Unmarshal(output, &keys); err != nil {
		return "", fmt.Errorf("repository %s: list of keys: %w", r.Name, err)
	}
	i := slices.IndexFunc(keys, func(k key) bool { return k.IsCurrent })
	if i < 0 {
		return "", fmt.Errorf("repository %s: its keys are changing; try again: %w", r.Name, cairn.ErrBusy)
	}
	return keys[i].ID, nil
}
