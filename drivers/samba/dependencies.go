package samba

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// nssWrapper intercepts the C library's user lookups, because share users are not users of this
// machine. Samba's own tests use it too.
const nssWrapper = "libnss_wrapper.so"

// vfsModules are the Samba modules that shares need: previous versions, Apple's extensions,
// alternate data streams, the recycle bin and Windows ACLs.
var vfsModules = []string{"shadow_copy2", "fruit", "streams_xattr", "recycle", "acl_xattr"}

// CheckInstalled returns an error that names a missing library or module that smbd needs.
func (c Config) CheckInstalled(ctx context.Context) error { return checkDependencies(ctx, c.Binary) }

// checkDependencies returns an error if a library or module that smbd needs is missing. smbd would
// start anyway, and then reject all clients.
func checkDependencies(ctx context.Context, binary string) error {
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "env", Args: []string{"LD_PRELOAD=" + nssWrapper, binary, "--build-options"}})
	if err != nil {
		return err
	}
	if strings.Contains(string(result.Stderr), nssWrapper) { // The dynamic loader could not preload the library.
		return fmt.Errorf("%s is not installed; on Debian: apt-get install libnss-wrapper: %w", nssWrapper, cairn.ErrNotFound)
	}
	for line := range strings.Lines(string(result.Stdout)) {
		dir, ok := strings.CutPrefix(strings.TrimSpace(line), "MODULESDIR: ")
		if !ok {
			continue
		}
		for _, module := range vfsModules {
			if _, err := os.Stat(filepath.Join(dir, "vfs", module+".so")); errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("samba's module %s is not installed; on Debian: apt-get install samba-vfs-modules: %w", module, cairn.ErrNotFound)
			} else if err != nil {
				return err
			}
		}
	}
	return nil
}
