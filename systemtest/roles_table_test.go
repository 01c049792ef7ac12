package systemtest

// audience is the least privileged kind of user who may run a command.
type audience int

const (
	projectReader audience = iota // a reader of the project
	projectMember
	clusterReader // a reader who is not bound to a project
	administrator // or an operator
)

// commandCase is one command line of TestCommandsByRole. $DIR is a scratch directory, $PROJECT the
// project, $STANDBY the node of the standby of share ha, and $KEY an offer of another project.
type commandCase struct {
	who  audience
	line string
	// code is the exit code for a user who may run the command. It is not 0 where success needs
	// something that the test's cluster does not have.
	code int
	// denied is the exit code for a user who may not run the command, if it is not 1.
	denied int
	// eventually repeats the command until it succeeds, because it needs a node that has caught up.
	eventually bool
}

// localCommands act on this machine, with the rights of the process and without a project.
func localCommands() []string {
	return []string{
		"chaos run", "cluster backup", "cluster init", "cluster recover", "cluster restore", "completion", "dev", "doctor", "help", "node join", "server", "version",
	}
}

// commandCases run in order, so a line may use what earlier lines have created. Lines for members
// must not depend on lines for administrators.
func commandCases() []commandCase {
	return []commandCase{
		{who: projectMember, line: "share create docs --size 16MiB"},
		{who: projectReader, line: "status", denied: 3},
		{who: projectReader, line: "share list"},
		{who: projectReader, line: "share show docs"},
		{who: projectMember, line: "share extend docs +16MiB"},
		{who: projectMember, line: "share shrink docs 16MiB"},
		{who: projectMember, line: "share set docs owner=ann"},
		{who: projectMember, line: "share create old --size 16MiB"},
		{who: projectMember, line: "share rename old spare"},
		{who: projectMember, line: "share delete spare --yes"},
		{who: projectMember, line: "share restore spare"},
		{who: projectMember, line: "share transfer spare"},
		{who: projectMember, line: "share accept $KEY"},
		{who: administrator, line: "share set-address docs 127.0.0.9/8", code: exitPrecondition},
		{who: administrator, line: "share move spare"},
		{who: administrator, line: "share unmanage spare --yes --dry-run"},
		{who: administrator, line: "share manage found --pool n1/data --object none --size 16MiB", code: exitNotFound},

		{who: projectReader, line: "export"},
		{who: projectReader, line: "diff -f testdata/apply.yaml", code: 1, denied: exitUsage},
		{who: projectMember, line: "apply -f testdata/apply.yaml"},

		{who: projectMember, line: "access allow docs user ann rw"},
		{who: projectReader, line: "access list docs"},
		{who: projectMember, line: "access reset-password docs ann"},
		{who: projectMember, line: "access deny docs user ann"},
		{who: projectMember, line: "access set docs ip:127.0.0.1:ro --yes"},

		{who: projectMember, line: "snapshot create docs first"},
		{who: projectMember, line: "snapshot create docs second"},
		{who: projectReader, line: "snapshot list docs"},
		{who: projectReader, line: "snapshot show docs second"},
		{who: projectMember, line: "snapshot allow docs second ip 127.0.0.1"},
		{who: projectReader, line: "snapshot access docs second"},
		{who: projectMember, line: "snapshot deny docs second ip 127.0.0.1"},
		{who: projectMember, line: "share revert docs second --yes"},
		{who: administrator, line: "snapshot unmanage docs first --dry-run", code: exitPrecondition},
		{who: administrator, line: "snapshot manage docs none", code: exitPrecondition},
		{who: projectMember, line: "snapshot prune docs --keep 1 --yes"},
		{who: projectMember, line: "snapshot delete docs second"},

		{who: projectReader, line: "task list"},
		{who: projectReader, line: "task show docs"},
		{who: projectReader, line: "task wait docs"},
		{who: projectMember, line: "task cancel docs", code: exitPrecondition}, // none is running
		{who: projectReader, line: "events share/docs"},
		{who: projectReader, line: "history share/docs"},
		{who: projectReader, line: "why share/docs"},

		{who: projectMember, line: "volume create old --size 16MiB"},
		{who: projectMember, line: "volume rename old db"},
		{who: projectReader, line: "volume list"},
		{who: projectReader, line: "volume show db"},
		{who: projectMember, line: "volume extend db +16MiB"},
		{who: projectMember, line: "volume set db owner=ann"},
		{who: projectMember, line: "volume attach db --host web1"},
		{who: projectReader, line: "volume attachments db"},
		{who: projectMember, line: "volume detach db --host web1"},
		{who: projectMember, line: "snapshot create volume/db first"},
		{who: projectMember, line: "volume revert db first --yes"},
		{who: projectMember, line: "volume export db $DIR/db.qcow2"},
		{who: projectMember, line: "volume import spare $DIR/db.qcow2"},
		{who: projectMember, line: "volume delete spare --yes"},
		{who: projectMember, line: "volume restore spare"},
		{who: projectMember, line: "volume transfer spare"},
		{who: projectMember, line: "volume accept $KEY"},
		{who: administrator, line: "volume move spare"},
		{who: administrator, line: "volume unmanage spare --yes --dry-run"},
		{who: administrator, line: "volume manage found --pool n1/data --object none --size 16MiB", code: exitNotFound},

		{who: projectMember, line: "share create ha --size 16MiB --type copies --replicas 1"},
		{who: projectMember, line: "replica add ha"},
		{who: projectReader, line: "replica list ha"},
		{who: administrator, line: "drill ha", eventually: true},
		{who: administrator, line: "share promote ha --dry-run", eventually: true},
		{who: projectMember, line: "group create pair --member share/ha"},
		{who: administrator, line: "group promote pair --to $STANDBY --dry-run", eventually: true},
		{who: projectMember, line: "group remove pair share/ha"},
		{who: projectMember, line: "group delete pair --yes"},
		{who: projectMember, line: "replica resync ha $STANDBY"},
		{who: projectMember, line: "replica remove ha $STANDBY --yes"},

		{who: projectMember, line: "group create old --member share/docs"},
		{who: projectMember, line: "group rename old shop"},
		{who: projectMember, line: "group add shop volume/db"},
		{who: projectMember, line: "group remove shop volume/db"},
		{who: projectMember, line: "group set shop owner=ann"},
		{who: projectReader, line: "group list"},
		{who: projectReader, line: "group show shop"},
		{who: projectMember, line: "group snapshot create shop --name first"},
		{who: projectReader, line: "group snapshot list shop"},
		{who: projectReader, line: "group snapshot show shop first"},
		{who: projectMember, line: "group snapshot revert shop first --yes"},
		{who: projectMember, line: "group snapshot delete shop first"},

		{who: administrator, line: "backup create docs --to offsite"},
		{who: administrator, line: "backup list offsite docs"},
		{who: administrator, line: "backup restore offsite docs --as again"},
		{who: administrator, line: "backup delete offsite docs --yes"},
		{who: administrator, line: "backup schedule docs 1d --keep 7x1d,12x1mo --to offsite --dry-run"},
		{who: administrator, line: "backup schedule"},

		{who: projectMember, line: "schedule set docs 1d --keep 7x1d,12x1mo"},
		{who: projectMember, line: "schedule set volume/db 1d --keep 3"},
		{who: projectMember, line: "schedule set group/shop 1d --keep 3"},
		{who: administrator, line: "schedule set type/copies 1d --keep 3 --dry-run"},
		{who: projectReader, line: "schedule list docs"},
		{who: projectMember, line: "schedule delete docs"},
		{who: projectMember, line: "schedule delete group/shop"},

		{who: administrator, line: "type create plain"},
		{who: projectReader, line: "type list"},
		{who: projectReader, line: "type show copies"},
		{who: administrator, line: "type delete plain"},
		{who: administrator, line: "quota set $PROJECT --shares 20"},
		{who: projectReader, line: "quota show $PROJECT"},
		{who: clusterReader, line: "quota list"},

		{who: administrator, line: "user create guest --role reader --out $DIR/guest.toml"},
		{who: administrator, line: "user list"},
		{who: administrator, line: "user grant guest lab member"},
		{who: administrator, line: "user revoke guest lab"},
		{who: administrator, line: "user delete guest"},
		{who: projectReader, line: "user roles"},
		{who: projectReader, line: "user token create ci"},
		{who: projectReader, line: "user token list"},
		{who: projectReader, line: "user token delete ci"},
		{who: projectReader, line: "user login"},
		{who: projectReader, line: "user refresh --dry-run"},

		{who: clusterReader, line: "cluster status"},
		{who: administrator, line: "cluster leader transfer --dry-run", eventually: true},
		{who: projectReader, line: "cluster ca show"},
		{who: administrator, line: "cluster ca replace --dry-run"},
		{who: administrator, line: "cluster ca finish --yes", code: exitPrecondition},
		{who: clusterReader, line: "node list"},
		{who: clusterReader, line: "node show n2"},
		{who: clusterReader, line: "node ok-to-stop n1", code: exitPrecondition},
		{who: administrator, line: "node drain n2 --undo"},
		{who: administrator, line: "node leave n9", code: exitNotFound},
		{who: administrator, line: "node remove n2 --dry-run", code: exitConflict},
		{who: administrator, line: "node token create --name n9"},
		{who: administrator, line: "node token list -o name"},
		{who: administrator, line: "node token delete 0123456789abcdef", code: exitNotFound},
		{who: clusterReader, line: "pool list"},
		{who: clusterReader, line: "pool show n1/data"},
		{who: administrator, line: "pool freeze n1/data"},
		{who: administrator, line: "pool thaw n1/data"},
		{who: administrator, line: "pool objects n1/data"},
		{who: administrator, line: "pool delete-object n1/data none --yes", code: exitUsage},
		{who: administrator, line: "pool replace n1/none --yes", code: exitNotFound},
		{who: clusterReader, line: "placement explain --size 16MiB"},
		{who: clusterReader, line: "placement simulate --lose n2"},
		{who: clusterReader, line: "rebalance --dry-run"},
		{who: projectReader, line: "support-bundle --out $DIR/support.tar.gz --force"},
	}
}
