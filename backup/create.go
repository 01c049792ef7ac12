package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Secrets give access to a repository. The access key is only for S3. If restic's ID of the
// repository is set, Check rejects any other repository at the location.
type Secrets struct {
	ID, Password, AccessKeyID, SecretAccessKey string
	RESTUser, RESTPassword                     string // the login of a REST server
	OldPassword                                string // see Repository.RemoveOldPassword
}

// locationWithLogin is for restic's environment. Restic before 0.16.1 reads a login only from the URL.
func (r *Repository) locationWithLogin() string {
	login := url.UserPassword(r.Secrets.RESTUser, r.Secrets.RESTPassword)
	return strings.Replace(r.Location, "://", "://"+login.String()+"@", 1)
}

func (s Secrets) environment() (env []string) {
	if s.Password != "" {
		env = append(env, "RESTIC_PASSWORD="+s.Password)
	}
	if s.AccessKeyID != "" {
		// A token of the server's own environment belongs to another key.
		env = append(env, "AWS_ACCESS_KEY_ID="+s.AccessKeyID, "AWS_SECRET_ACCESS_KEY="+s.SecretAccessKey, "AWS_SESSION_TOKEN=")
	}
	return env
}

// missingError means that a location has no repository.
type missingError struct{ error }

func (e missingError) Unwrap() error { return e.error }

const (
	openTimeout    = 2 * time.Minute
	maxOpenRetries = 3
	retryText      = "returned error, retrying after "
)

// Check returns the repository's ID if this node can open it.
func (r *Repository) Check(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	ctx, kill := context.WithCancelCause(ctx)
	defer kill(nil)
	// Restic 0.18 would retry a missing bucket, a wrong host or a bad certificate for 15 minutes.
	retries := 0
	output, err := r.runRestic(ctx, resticCmd{args: []string{"cat", "config", "--no-lock"}, stderr: &tool.Lines{Each: func(line string) {
		if _, rest, ok := strings.Cut(line, retryText); ok {
			if retries++; retries == maxOpenRetries {
				_, cause, _ := strings.Cut(rest, ": ")
				kill(tool.NewExitError(tool.Cmd{Name: "restic"}, exitFatal, nil, []byte(cause)))
			}
		}
	}}})
	if exit, ok := errors.AsType[*tool.ExitError](context.Cause(ctx)); ok && err != nil {
		err = r.translateResticError(exit)
	} else if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("repository %s: %s does not respond to node %s; check its address and the firewall: %w", r.Name, r.Location, r.Node, cairn.ErrTimeout)
	}
	if err != nil {
		return "", err
	}
	var config struct {
		ID string `json:"id"`
	}
	if err := json.Unmarshal(output, &config); err != nil {
		return "", fmt.Errorf("repository %s: its configuration: %w", r.Name, err)
	}
	if r.Secrets.ID != "" && config.ID != r.Secrets.ID {
		return "", fmt.Errorf("repository %s: node %s has another repository at %s; mount the right storage there, or relocate the repository to use this one: %w",
			r.Name, r.Node, r.Location, cairn.ErrPrecondition)
	}
	return config.ID, nil
}

// Create creates a repository that has Secrets, unless it exists. Then it is like Check.
func (r *Repository) Create(ctx context.Context) (string, error) {
	id, err := r.Check(ctx)
	if _, isMissing := errors.AsType[missingError](err); !isMissing {
		return id, err
	}
	if filepath.IsAbs(r.Location) {
		if err := checkEmptyDir(r.Location); err != nil {
			return "", fmt.Errorf("repository %s: on node %s: %w", r.Name, r.Node, err)
		}
	}
	if _, err := r.runRestic(ctx, resticCmd{args: []string{"init"}}); err != nil {
		return "", err
	}
	return r.Check(ctx)
}

// checkEmptyDir accepts a directory that is missing if its parent exists, and one that has only what
// a new file system or an interrupted "restic init" leaves.
func checkEmptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		_, err = os.Stat(filepath.Dir(dir))
	}
	if err != nil {
		return fmt.Errorf("%w; mount the storage first: %w", err, cairn.ErrPrecondition)
	}
	for _, entry := range entries {
		if !slices.Contains([]string{"lost+found", "data", "index", "keys", "locks", "snapshots"}, entry.Name()) {
			return fmt.Errorf("%s has other files, such as %q; name an empty directory: %w", dir, entry.Name(), cairn.ErrPrecondition)
		}
	}
	return nil
}
