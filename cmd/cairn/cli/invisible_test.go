package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestInvisibleCharactersAreNamed(t *testing.T) {
	const server, client, apply = "server --check --config", "share list --config", "apply --dry-run -f"
	for name, test := range map[string]struct{ command, text, want string }{
		"after a key":        {server, "name\u00a0= \"n1\"\n", ":1: column 5: has a no-break space (U+00A0)"},
		"not in the comment": {server, "# \u00e4\u00a0b\nname =\u202f\"n1\"\n", ":2: column 7: has a special space (U+202F)"},
		"zero width":         {server, "[smb]\u200b\n", ":1: column 6: has an invisible character (U+200B)"},
		"another mistake":    {server, "# a\u00a0b\nname = n1\n", ":2: "},
		"client":             {client, "project =\u00a0\"web\"\n", "line 1: column 10: has a no-break space"},
		"indentation":        {apply, "shares:\n- name: docs\n\u00a0\u00a0size: 1GiB\n", ":3: column 1: has a no-break space"},
		"after a colon":      {apply, "shares:\n- description: a\u00a0b\n  name:\u00a0docs\n  size: 1GiB\n", ":3: column 8: has a no-break space"},
		"in a size":          {apply, "shares:\n- name: docs\n  size: 1\u2060GiB\n", ":3: column 10: has an invisible character"},
		"only in text":       {apply, "shares:\n- name: docs\n  description: a\u00a0b\n  sise: 1GiB\n", "sise"},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "file")
			if err := os.WriteFile(file, []byte(test.text), 0o600); err != nil {
				t.Fatal(err)
			}
			o := newFakeServer(t).runCommand(t.Context(), invocation{args: append(strings.Fields(test.command), file)})
			if o.code == 0 || !strings.Contains(o.stderr, test.want) || strings.Contains(o.stderr, "U+") != strings.Contains(test.want, "column") {
				t.Errorf("exit code %d: %s, want %q", o.code, o.stderr, test.want)
			}
		})
	}
}
