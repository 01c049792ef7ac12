package directory

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	toolTimeout = 15 * time.Second
	joinTimeout = time.Minute
	maxOutput   = 1 << 20
)

// failure is an error whose text does not end in that of its sentinel.
type failure struct {
	text string
	kind error
}

func (f *failure) Error() string { return f.text }
func (f *failure) Unwrap() error { return f.kind }

func failf(kind error, format string, args ...any) error {
	return &failure{fmt.Sprintf(format, args...), kind}
}

// joinErrors is errors.Join on one line.
func joinErrors(errs ...error) (joined error) {
	for _, err := range errs {
		if joined == nil {
			joined = err
		} else if err != nil {
			joined = fmt.Errorf("%w; %w", joined, err)
		}
	}
	return joined
}

// Messages of net(8), kinit(1), kadmin(1) and ldapsearch(1).
var (
	skewPattern     = regexp.MustCompile(`(?i)clock skew|time difference`)
	disabledPattern = regexp.MustCompile(`(?i)credentials have been revoked|locked out|account.{0,20} disabled|(password|account|entry in database) has expired`)
	rejectedPattern = regexp.MustCompile(`(?i)preauthentication failed|logon is invalid|invalid credentials|incorrect password|password incorrect|` +
		`client .*not found in kerberos database`)
	// noisePattern matches prompts, and Samba's warning before it falls back to NTLM.
	noisePattern = regexp.MustCompile(`Password for [^:\n]*:|(?m)^Authenticating as principal.*|ads_sasl_spnego_bind: kinit succeeded.*`)
)

// command is a run of a tool that logs in to a directory.
type command struct {
	action   string // what the tool does, for errors
	user     string // the account that the tool logs in as, for errors
	password string // passed on standard input
	args     []string
	timeout  time.Duration // 0 means toolTimeout
}

// run returns the tool's output, also if it fails. The error wraps cairn.ErrUnauthenticated only if
// the directory does not know the user or rejects the password.
func (c command) run(ctx context.Context) (string, error) {
	if c.timeout == 0 {
		c.timeout = toolTimeout
	}
	limited, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	input := c.password + "\n"
	if c.args[0] == "ldapsearch" { // It would take the newline as part of the password.
		input = c.password
	}
	machine := tool.NewMachine()
	machine.MaxOutput = maxOutput
	result, err := machine.Run(limited, tool.Cmd{Name: c.args[0], Args: c.args[1:], Stdin: []byte(input)})
	exit, exited := errors.AsType[*tool.ExitError](err)
	switch {
	case err == nil:
		return string(result.Stdout), nil
	case errors.Is(err, cairn.ErrNotSupported):
		return "", notInstalled(c.args[0])
	case limited.Err() != nil:
		return "", failf(cairn.ErrTimeout, "%s: no response in time", c.action)
	case !exited:
		return "", fmt.Errorf("%s: %w", c.action, err)
	}
	output := noisePattern.ReplaceAllString(string(exit.Stderr)+"\n"+string(exit.Stdout), "")
	switch {
	case skewPattern.MatchString(output):
		return output, errSkew
	case disabledPattern.MatchString(output):
		return output, failf(cairn.ErrDenied, "%s: account %s is disabled, locked or expired", c.action, c.user)
	case rejectedPattern.MatchString(output):
		return output, failf(cairn.ErrUnauthenticated, "%s: wrong password for %s, or no such account", c.action, c.user)
	}
	return output, failf(cairn.ErrUnavailable, "%s: %s: exit %d: %s", c.action, c.args[0], exit.Code, summarize(output, c.password))
}

var errSkew = failf(cairn.ErrPrecondition, "clock skew: the clocks of the node and the directory differ by more than 5 minutes; synchronize them")

func notInstalled(program string) error {
	packages := map[string]string{
		"net": "samba-common-bin", "winbindd": "winbind libnss-winbind", "wbinfo": "winbind libnss-winbind", "kadmin": "krb5-user", "kinit": "krb5-user",
		"nslcd": "nslcd libnss-ldapd", "ldapsearch": "ldap-utils",
	}
	return failf(cairn.ErrNotSupported, "%s is not installed on the node; on Debian: apt-get install %s", program, packages[program])
}

// summarize returns the end of a tool's output on one line. The directory chooses some of that
// text, and may repeat the password in it.
func summarize(output, password string) string {
	const maxLength = 300
	if password != "" {
		output = strings.ReplaceAll(output, password, "***")
	}
	line := strings.Join(strings.FieldsFunc(output, func(c rune) bool { return unicode.IsSpace(c) || unicode.IsControl(c) }), " ")
	return strings.ToValidUTF8(line[max(0, len(line)-maxLength):], "?")
}
