package cli

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestCommandsAreEven checks that similar commands accept the same forms.
func TestCommandsAreEven(t *testing.T) {
	removes := regexp.MustCompile(`^(Delete|Remove|Revoke|Cancel|Detach|Revert|Stop managing) `)
	all := (&App{}).newRootCmd().Commands()
	for i := 0; i < len(all); i++ {
		cmd := all[i]
		if all = append(all, cmd.Commands()...); cmd.HasSubCommands() {
			continue
		}
		hasFlag := func(name string) bool { return cmd.Flags().Lookup(name) != nil }
		if removes.MatchString(cmd.Short) && (!hasFlag("yes") || cmd.Flags().ShorthandLookup("y") == nil) {
			t.Errorf("%s: removes something, but does not accept --yes and -y", cmd.CommandPath())
		}
		args := strings.Fields(strings.NewReplacer("[", "", "]", "", "NEW-", "").Replace(cmd.Use))[1:]
		for _, name := range []string{"SIZE", "NAME"} {
			flag := strings.ToLower(name)
			if slices.Contains(args[min(1, len(args)):], name) && !hasFlag(flag) {
				t.Errorf("%s: accepts %s, but not --%s", cmd.CommandPath(), name, flag)
			}
			if cmd.Name() == "create" && hasFlag(flag) && !slices.Contains(args, name) {
				t.Errorf("%s: accepts --%s, but not %s", cmd.CommandPath(), flag, name)
			}
		}
		if cmd.Name() == "list" && (!hasFlag("output") || !slices.Contains(cmd.Aliases, "ls")) {
			t.Errorf("%s: lacks --output or the alias ls", cmd.CommandPath())
		}
	}
}

func TestEveryShareCommandExistsForVolumes(t *testing.T) {
	root := (&App{}).newRootCmd()
	for _, cmd := range listCommandTree(t, "share")[1:] {
		if found, _, _ := root.Find([]string{"volume", cmd.Name()}); found.Name() != cmd.Name() && realCommands["volume "+cmd.Name()] == "" {
			t.Errorf("volume %s: neither exists nor names the real command", cmd.Name())
		}
	}
}

func TestRealCommandsExist(t *testing.T) {
	root := (&App{}).newRootCmd()
	for typed, advice := range realCommands {
		if _, rest, _ := root.Find(strings.Fields(typed)); len(rest) == 0 {
			t.Errorf("%s: exists, so its advice is never shown", typed)
		}
		words := strings.Fields(strings.Split(advice, ",")[0])[1:]
		cmd, _, err := root.Find(words)
		if err != nil || cmd.HasSubCommands() {
			t.Errorf("%s: there is no such command", advice)
		}
		cmd.InitDefaultHelpFlag()
		for _, word := range words {
			if flag, ok := strings.CutPrefix(word, "--"); ok && cmd.Flags().Lookup(flag) == nil {
				t.Errorf("%s: there is no flag %s", advice, word)
			}
		}
	}
}
