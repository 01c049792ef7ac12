package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

const introduction = "Cairn turns Linux machines with disks into a storage cluster."

// overviewHelp is the output of cairn --help. It must fit a terminal of 80 columns and 24 lines.
const overviewHelp = introduction + `

Check     status      Whether the cluster is healthy, and what to do if not
          why         The state of one share, volume, node or pool, explained
          alert       Mail and webhooks about changes of health
Store     share       File shares: SMB, NFS and WebDAV
          volume      Disks for hosts and virtual machines
          access      Who can use a share
          type        How shares and volumes are replicated, and the default
          apply       All of these, from a YAML file
Protect   snapshot    Earlier states, inside the cluster
          schedule    Regular snapshots
          backup      Copies outside the cluster
          repository  Where backups go
People    user        Add one: cairn user add
          project     Owners of data. Work in one: cairn project use
Machines  cluster     Start: cairn cluster init. Upgrade: cairn cluster restart
          node        Add one: cairn node join. Take one out: cairn node retire
          pool        The disks of the nodes
          protocol    Enable SMB, NFS or iSCSI

cairn COMMAND --help  explains a command. For all commands: cairn help commands
cairn help TOPIC      explains configuration, output or exit-codes
`

// commandsTopic is the help topic that lists the top-level commands.
const commandsTopic = "commands"

type helpTopic struct{ name, text string }

var topicHelp = []helpTopic{
	{"configuration", `Commands need a client configuration from cairn cluster init, cairn user create or cairn dev. They look for it in this order:
--config FILE, $CAIRN_CONFIG, ~/.config/cairn/config.toml. $CAIRN_ADDR (host:port, separated by commas) replaces its addresses.
Root on a node needs none: it is the first administrator where it created the cluster, and a reader elsewhere.
Without $CAIRN_ADDR, commands fall back on the cluster's other nodes, which they remember in ~/.cache/cairn.

A command works in the project of --project, or else in that of cairn project use, of the client configuration, or of the user.`},
	{"output", `Results go to stdout, everything else to stderr. -o chooses the format: json is the proto JSON of the resource (an array for
lists), and name prints what other commands accept. Write sizes as 10GiB or 1.5TiB. 10G means 10GiB, 10GB means 10 times
1000^3 bytes, and a plain number of at least 1MiB means bytes.`},
	{"exit-codes", `Exit codes: 0 ok; 2 usage; 3 not found; 4 conflict (exists, busy, in use); 5 precondition (state, quota, capacity, data
loss, not supported); 6 time-out or unknown outcome; 7 unavailable, nothing was changed; 130 interrupted; 1 anything
else, such as permission denied. An error is one line on stderr that says what failed, why, and what to do.`},
}

// verbHelp says which subcommand to use, for the commands that have several similar ones.
var verbHelp = map[string]string{
	"user": `To add a person, use cairn user add: the user gets a password for the console and for SMB. cairn user create is only for
a program or a remote command line, which needs a certificate in a file.`,
	"node": `To take a node out for good, use cairn node retire, which first moves its data. If the node is dead and its data cannot be
moved, use cairn node remove --force. cairn node leave is the last step of retire, for a node that is already empty.
cairn node drain and cairn node maintenance are for a node that comes back.`,
}

// addHelp gives the root its overview. Its description, which the manual page and the reference
// show, has all topics.
func addHelp(root *cobra.Command) {
	root.Long = introduction
	for _, topic := range topicHelp {
		root.Long += "\n\n" + topic.text
	}
	for _, cmd := range root.Commands() {
		if guide := verbHelp[cmd.Name()]; guide != "" {
			cmd.Long += "\n\n" + guide
		}
	}
	showHelp := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if cmd.HasParent() {
			showHelp(cmd, args)
		} else {
			fmt.Fprint(cmd.OutOrStdout(), overviewHelp)
		}
	})
}

// newHelpCmd replaces cobra's help command, so that an unknown topic is an error.
func (a *App) newHelpCmd() *cobra.Command {
	names := append(mapToStrings(topicHelp, func(t helpTopic) string { return t.name }), commandsTopic)
	return &cobra.Command{
		Use: "help [COMMAND...|TOPIC]", Short: "Show the help of a command or a topic",
		Long:      "Show the help of a command, or one of these topics: " + strings.Join(names, ", ") + ".",
		ValidArgs: names,
		RunE: func(cmd *cobra.Command, args []string) error {
			name := strings.Join(args, " ")
			if i := slices.IndexFunc(topicHelp, func(t helpTopic) bool { return t.name == name }); i >= 0 {
				_, err := fmt.Fprintln(a.Stdout, topicHelp[i].text)
				return err
			}
			if name == commandsTopic {
				_, err := io.WriteString(a.Stdout, cmd.Root().UsageString())
				return err
			}
			topic, rest, err := cmd.Root().Find(args)
			if err != nil {
				return err
			}
			if len(rest) > 0 {
				return unknownCommandError(topic, rest[0])
			}
			topic.InitDefaultHelpFlag()
			return topic.Help()
		},
	}
}
