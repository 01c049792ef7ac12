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

// nssWrapper answers programs that ask the C library for users: those of shares are none of this machine. Samba's own tests run with it.
const nssWrapper = "libnss_wrapper.so"

// modules are what shares need of Samba: previous versions, streams of Windows, and access lists.
var modules = []string{"shadow_copy2", "streams_xattr", "acl_xattr"}

// CheckInstalled returns an error that names a library or module which smbd needs and lacks.
func (c Config) CheckInstalled(ctx context.Context) error { return complete(ctx, c.Binary) }

// complete returns nil if everything that smbd needs is installed. It would start without, and refuse its clients.
func complete(ctx context.Context, binary string) error {
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "env", Args: []string{"LD_PRELOAD=" + nssWrapper, binary, "--build-options"}})
	if err != nil {
		return err
	}
	if strings.Contains(string(result.Stderr), nssWrapper) { // the loader's complaint
		return fmt.Errorf("%s is not installed; on Debian: apt-get install libnss-wrapper: %w", nssWrapper, cairn.ErrNotFound)
	}
	for line := range strings.Lines(string(result.Stdout)) {
		dir, ok := strings.CutPrefix(strings.TrimSpace(line), "MODULESDIR: ")
		if !ok {
			continue
		}
		for _, module := range modules {
			if _, err := os.Stat(filepath.Join(dir, "vfs", module+".so")); errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("samba's module %s is not installed; on Debian: apt-get install samba-vfs-modules: %w", module, cairn.ErrNotFound)
			} else if err != nil {
				return err
			}
		}
	}
	return nil
}
