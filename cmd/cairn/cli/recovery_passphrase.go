package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/unlock"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// The limits of a recovery passphrase, in characters. A thief can test guesses offline.
	minRecoveryPassphrase, maxRecoveryPassphrase = 20, 1024
	// recoveryFileVariable names the passphrase's file for the commands that open a data directory.
	recoveryFileVariable = "CAIRN_RECOVERY_PASSPHRASE_FILE"
)

func (a *App) newRecoveryPassphraseCmd() *cobra.Command {
	var checked, chosen, nodeConfig string
	check := a.newCommand(commandSpec{
		use: "check", short: "Check your copy of the recovery passphrase", features: withOutput | noDeadline,
		long: "Check that a passphrase is the recovery passphrase of the cluster. The passphrase does not leave this machine.",
		run: func(ctx context.Context, r *runner, _ []string) error {
			lock, err := r.GetClusterLock(ctx, &pb.GetClusterLockRequest{})
			if err == nil {
				err = r.checkRecoveryPassphrase(ctx, lock, checked)
			}
			if err != nil {
				return err
			}
			return r.printPassphraseResult("the recovery passphrase is right", lock)
		},
	})
	check.Flags().StringVar(&checked, "passphrase-file", "", "`FILE` with the passphrase (default: ask for it)")
	change := a.newCommand(commandSpec{
		use: "change", short: "Replace the recovery passphrase", features: withOutput | withDryRun | withWait,
		long: `Replace the recovery passphrase of a locked cluster. You do not need the old one. A node that is down keeps the old
passphrase until it has returned.

` + nodeRootHelp,
		run: func(ctx context.Context, r *runner, _ []string) error {
			return changeRecoveryPassphrase(ctx, r, chosen, nodeConfig)
		},
	})
	change.Flags().StringVar(&chosen, "passphrase-file", "", "`FILE` with your own new passphrase (default: generate one)")
	addNodeConfigFlag(change, &nodeConfig)
	return a.newParentCommand("recovery-passphrase", "The passphrase that unlocks any node", check, change)
}

func changeRecoveryPassphrase(ctx context.Context, r *runner, file, nodeConfig string) error {
	lock, err := r.GetClusterLock(ctx, &pb.GetClusterLockRequest{})
	if err = cmp.Or(err, checkIsLocked(lock)); err != nil {
		return err
	}
	if !r.printIfDryRun("replace the recovery passphrase") {
		key, err := r.newRecoveryKey(ctx, file)
		if err != nil {
			return err
		}
		err = r.callAsNodeRootIfNeeded(ctx, nodeConfig, func(r *runner) error {
			_, err := r.ReplaceRecoveryKey(ctx, &pb.ReplaceRecoveryKeyRequest{Mutation: r.newMutationOptions(), RecoveryKey: key})
			return err
		})
		if err != nil {
			return fmt.Errorf("%w; keep both passphrases until cairn cluster recovery-passphrase check has accepted one", err)
		}
		if lock, err = r.waitForNodeLocks(ctx); err != nil {
			return fmt.Errorf("the passphrase has changed, but keep the old one too: %w", err)
		}
	}
	return r.printPassphraseResult("recovery passphrase "+r.verbOrDryRunText("changed"), lock)
}

func (r *runner) printPassphraseResult(text string, lock *pb.GetClusterLockResponse) error {
	for _, node := range lock.GetNodes() {
		if node.GetState() == "old_passphrase" {
			r.notef("warning: node %s: still has an earlier passphrase; keep that one until cairn cluster lock-status shows the node as locked", node.GetNode())
		}
	}
	lock.RecoveryKey = nil
	return r.print(newMessageResult(string(cairn.KindCluster), text, lock))
}

func checkIsLocked(lock *pb.GetClusterLockResponse) error {
	if !lock.GetLocked() {
		return preconditionf("cluster: is not locked, so it has no recovery passphrase; see: cairn cluster lock --help")
	}
	return nil
}

func (a *App) checkRecoveryPassphrase(ctx context.Context, lock *pb.GetClusterLockResponse, file string) error {
	if err := checkIsLocked(lock); err != nil {
		return err
	}
	text, err := a.readRecoveryPassphrase(ctx, file, "Recovery passphrase: ")
	if err != nil {
		return err
	}
	key := lock.GetRecoveryKey()
	return explainWrongPassphrase(identity.CheckPassphrase(cairn.RecoveryKey{Public: key.GetPublic(), Sealed: key.GetSealed()}, text))
}

// explainWrongPassphrase keeps the error from being explained as a missing role.
func explainWrongPassphrase(err error) error {
	if errors.Is(err, identity.ErrWrongPassphrase) {
		return preconditionf("the recovery passphrase is wrong")
	}
	return err
}

// newRecoveryKey returns a key that the passphrase has opened, as the operator has stored it.
func (a *App) newRecoveryKey(ctx context.Context, file string) (*pb.RecoveryKey, error) {
	text, err := a.chooseRecoveryPassphrase(ctx, file)
	if err != nil {
		return nil, err
	}
	key, err := identity.NewRecoveryKey(text)
	if err != nil {
		return nil, err
	}
	if file == "" { // A pipe can be read only once.
		if text, err = a.readRecoveryPassphrase(ctx, "", "Enter it from where you have stored it: "); err != nil {
			return nil, err
		}
	}
	if err := identity.CheckPassphrase(key, text); errors.Is(err, identity.ErrWrongPassphrase) {
		return nil, preconditionf("the passphrases differ, so nothing was changed; discard this one, and repeat the command")
	} else if err != nil {
		return nil, err
	}
	return &pb.RecoveryKey{Public: key.Public, Sealed: key.Sealed}, nil
}

func (a *App) chooseRecoveryPassphrase(ctx context.Context, file string) (string, error) {
	if file != "" {
		text, err := a.readRecoveryPassphrase(ctx, file, "")
		if n := utf8.RuneCountInString(text); err == nil && n < minRecoveryPassphrase {
			err = usagef("recovery passphrase: has %d characters, want at least %d; this prints a good one: head -c 24 /dev/urandom | base64", n, minRecoveryPassphrase)
		}
		return text, err
	}
	if !a.Terminal(a.Stdin) {
		return "", usagef("--passphrase-file is missing, and stdin is not a terminal to confirm a generated passphrase")
	}
	random := strings.ToLower(rand.Text()) // 25 of its characters have 125 bits.
	text := strings.Join([]string{random[:5], random[5:10], random[10:15], random[15:20], random[20:25]}, "-")
	fmt.Fprintf(a.Stderr, "The recovery passphrase is:\n\n    %s\n\nStore it away from the nodes. It cannot be shown again.\n", text)
	return text, nil
}

// readRecoveryPassphrase reads the file, or else prompts. It drops surrounding white space.
func (a *App) readRecoveryPassphrase(ctx context.Context, file, prompt string) (string, error) {
	if file != "" {
		text, err := readRecoveryFile(file)
		if err != nil {
			return "", fmt.Errorf("recovery passphrase: %s: %w", file, unwrapPathError(err))
		}
		return text, nil
	}
	terminal, ok := a.Stdin.(*os.File)
	if !ok || !a.Terminal(a.Stdin) {
		return "", usagef("--passphrase-file is missing, and stdin is not a terminal to ask for the passphrase")
	}
	text, err := a.readWithoutEcho(ctx, terminal, prompt)
	return strings.TrimSpace(text), err
}

func readRecoveryFile(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, 64*maxRecoveryPassphrase))
	if err == nil {
		data, err = client.DecodeText(data)
	}
	text := strings.TrimSpace(string(data))
	if err == nil && (utf8.RuneCountInString(text) > maxRecoveryPassphrase || strings.ContainsFunc(text, unicode.IsControl)) {
		// Such a passphrase could not be typed at a prompt.
		err = fmt.Errorf("want one line of text with at most %d characters: %w", maxRecoveryPassphrase, cairn.ErrInvalid)
	}
	return text, err
}

// unlockDataDir prepares a command that needs the keys in this machine's data directory.
func (a *App) unlockDataDir(ctx context.Context, config node.Config) (node.Config, error) {
	return a.unlockWith(ctx, config, a.Terminal(a.Stdin))
}

func (a *App) unlockWith(ctx context.Context, config node.Config, mayPrompt bool) (node.Config, error) {
	config, err := config.Unlock(ctx, func(cause error) (string, error) {
		file := a.Getenv(recoveryFileVariable)
		if file == "" && !mayPrompt {
			return "", preconditionf("%s; repair the command, or set %s to a file with the recovery passphrase", unlock.Describe(cause), recoveryFileVariable)
		}
		a.notef("%s", sanitizeLine(unlock.Describe(cause)))
		return a.readRecoveryPassphrase(ctx, file, "Recovery passphrase: ")
	})
	return config, explainWrongPassphrase(err)
}

func (a *App) newNodeUnlockCmd() *cobra.Command {
	var file string
	cmd := a.newLocalCommand(&cobra.Command{
		Use: "unlock", Short: "Start this machine's waiting server with the recovery passphrase",
		Long: `Give the recovery passphrase to this machine's server, which waits because its unlock_command fails. Run the command as
root. It needs no other node. The default for --config is ` + packagedConfig + `.`,
	}, nil, func(ctx context.Context, config node.Config, _ []string) error {
		err := node.UnlockServer(config, func() (string, error) {
			return a.readRecoveryPassphrase(ctx, cmp.Or(file, a.Getenv(recoveryFileVariable)), "Recovery passphrase: ")
		})
		if err != nil {
			return explainWrongPassphrase(err)
		}
		a.notef("the server is starting; its next start will wait again until unlock_command works")
		return nil
	})
	cmd.Flags().StringVar(&file, "passphrase-file", "", "`FILE` with the recovery passphrase (default: ask for it)")
	cmd.PreRunE = a.useDefaultServerConfig
	return cmd
}
