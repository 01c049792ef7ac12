package restart

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// checkTimeout leaves time for the unlock command, which the check runs.
const checkTimeout = time.Minute

// VersionFlag is the flag with which server --check rejects a program that is older than the cluster.
const VersionFlag = "command-version"

// Program is the command that has started this server.
type Program struct {
	path, configPath string
	running          os.FileInfo
	config           []byte // the file's text at the start
}

// FindProgram must run before the process changes its working directory. name is the first word of
// the command line. Its symbolic links are not resolved, because an upgrade may change them.
func FindProgram(name, configPath string) (*Program, error) {
	running, err := os.Stat("/proc/self/exe")
	if err != nil {
		return nil, fmt.Errorf("running program: %w", err)
	}
	p := &Program{configPath: configPath, running: running}
	if p.path, err = findPath(name, running); err != nil {
		return nil, fmt.Errorf("running program: %w", err)
	}
	if p.config, err = os.ReadFile(configPath); err != nil {
		return nil, fmt.Errorf("configuration: %w", err)
	}
	return p, nil
}

func findPath(name string, running os.FileInfo) (string, error) {
	if strings.Contains(name, "/") && isSameProgram(name, running) {
		return filepath.Abs(name)
	}
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		if path := filepath.Join(dir, name); isSameProgram(path, running) {
			return filepath.Abs(path)
		}
	}
	return os.Executable() // The parent process may pass any name.
}

// isSameProgram compares inodes, because Linux lets nothing write to a running program.
func isSameProgram(path string, running os.FileInfo) bool {
	installed, err := os.Stat(path)
	return err == nil && os.SameFile(installed, running)
}

// isOutdated is also true for a file that cannot be read, which check then explains.
func (p *Program) isOutdated() bool {
	config, err := os.ReadFile(p.configPath)
	return err != nil || !bytes.Equal(config, p.config) || !isSameProgram(p.path, p.running)
}

// check returns the version of the installed program, if that accepts the configuration, can unlock
// the data directory, and knows the cluster's command version.
func (p *Program) check(ctx context.Context, commandVersion uint32) (version string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: p.path, Args: []string{"version"}})
	words := strings.Fields(string(result.Stdout))
	if err == nil && (len(words) < 2 || words[0] != "cairn") {
		err = fmt.Errorf("%s does not print a version of Cairn", p.path)
	}
	if err != nil {
		return "", fmt.Errorf("the installed program does not run: %v; install it again: %w", err, cairn.ErrPrecondition)
	}
	args := []string{"server", "--check", "--config", p.configPath, "--" + VersionFlag, strconv.Itoa(int(commandVersion))}
	if _, err = tool.NewMachine().Run(ctx, tool.Cmd{Name: p.path, Args: args}); err == nil {
		return words[1], nil
	}
	problem := err.Error()
	if exit, ok := errors.AsType[*tool.ExitError](err); ok && exit.Code > 0 && len(exit.Stderr) > 0 {
		problem, _, _ = strings.Cut(strings.TrimPrefix(string(exit.Stderr), "cairn: "), "\n")
	}
	if strings.Contains(problem, "unknown flag: --"+VersionFlag) {
		problem = "it is release 0.5.0 or earlier; install a later one"
	}
	return "", fmt.Errorf("the installed program (%s) would not start: %s: %w", words[1], strings.ToValidUTF8(problem, "?"), cairn.ErrPrecondition)
}

// Exec replaces this process with a server of the installed program. It returns only if that fails.
func (p *Program) Exec() error {
	return fmt.Errorf("restart: %s: %w", p.path, syscall.Exec(p.path, []string{p.path, "server", "--config", p.configPath}, os.Environ()))
}
