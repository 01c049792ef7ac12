package local

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Repository is the name of the backup repository in the servers' configuration.
const Repository = "offsite"

// AddRepository creates a restic repository in the cluster's directory and configures it on servers
// that are prepared afterwards. It returns cairn.ErrNotSupported if restic is not installed.
func (c *Cluster) AddRepository(ctx context.Context) error {
	dir, password := filepath.Join(c.config.Dir, Repository), filepath.Join(c.config.Dir, Repository+".password")
	if err := os.WriteFile(password, []byte("secret\n"), 0o600); err != nil {
		return fmt.Errorf("repository: %w", err)
	}
	if _, err := c.tools.Run(ctx, tool.Cmd{Name: "restic", Args: []string{"init", "--no-cache", "--repo", dir, "--password-file", password}}); err != nil {
		return fmt.Errorf("repository: %w", err)
	}
	c.repository = fmt.Sprintf("[backup.%s]\nrepository = %q\npassword_file = %q\n", Repository, dir, password)
	return nil
}
