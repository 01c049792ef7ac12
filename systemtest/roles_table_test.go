package systemtest

// minRole is the least privileged kind of user who may run a command.
type minRole int

const (
	projectReader minRole = iota // a user with the reader role in the project
	projectMember
	clusterReader // a user with the reader role who is not bound to a project
	administrator // a user with the admin or operator role
)

// commandCase is one command line of TestCommandsEnforceRoles. The line may contain these
// variables:
//   - $DIR: a scratch directory
//   - $PROJECT: the project
//   - $STANDBY: the node that hosts the standby of share "ha"
//   - $RESERVATION: the ID of a reservation of volume "db"
//   - $KEY: a key for accepting a share or volume from another project
type commandCase struct {
	role minRole
	line string
	// code is the expected exit code for a user who may run the command. It is nonzero if the
	// command cannot succeed on the test cluster.
	code int
	// denied is the expected exit code for a user who may not run the command. Zero stands for the
	// default, 1.
	denied int
	// eventually makes the test retry the command until it succeeds. It is for commands that need a
	// node to catch up.
	eventually bool
}

// localCommands returns the commands that act on the local machine, and so need no role or project,
// and the CSI plugins, which run until they are stopped.
func localCommands() []string {
	return []string{
		"chaos run", "cluster admin", "cluster backup", "cluster init", "cluster rebuild", "cluster recover", "cluster undo-init", "cluster restore", "completion", "dev", "doctor", "help", "node join", "node unlock", "pool decrypt", "pool replay", "project use", "server", "version",
		"csi controller", "csi node", "csi server",
	}
}

// commandCases returns the command lines of the role test in execution order. A command may use
// objects that earlier commands created. A project member's command must not depend on an
// administrator's command.
func commandCases() []commandCase {
	return []commandCase{
		{role: projectMember, line: "share create docs --size 16MiB"},
		{role: projectReader, line: "status", denied: 3},
		{role: projectReader, line: "share list"},
		{role: projectReader, line: "share show docs"},
		{role: projectMember, line: "share extend docs +16MiB"},
		{role: projectMember, line: "share shrink docs 16MiB"},
		{role: projectMember, line: "share set docs owner=ann"},
		{role: projectMember, line: "share open-files docs", code: exitPrecondition},
		{role: projectMember, line: "share close-files docs --path /plan --yes", code: exitPrecondition},
		{role: projectMember, line: "share scrub docs", code: exitPrecondition}, // It is not synchronous.
		{role: projectMember, line: "share create old --size 16MiB"},
		{role: projectMember, line: "share rename old spare"},
		{role: projectMember, line: "share delete spare --yes"},
		{role: projectMember, line: "share restore spare"},
		{role: projectMember, line: "share transfer spare"},
		{role: projectMember, line: "share accept $KEY"},
		{role: projectMember, line: "share set-address docs auto", code: exitPrecondition},
		{role: administrator, line: "share set-address docs 127.0.0.9/8", code: exitPrecondition},
		{role: administrator, line: "share move spare"},
		{role: administrator, line: "share unmanage spare --yes --dry-run"},
		{role: administrator, line: "share manage found --pool n1/data --object none --size 16MiB", code: exitNotFound},

		{role: projectReader, line: "export"},
		{role: projectReader, line: "diff -f testdata/apply.yaml", code: 1, denied: exitUsage},
		{role: projectMember, line: "apply -f testdata/apply.yaml"},

		{role: projectMember, line: "access allow docs user ann rw"},
		{role: projectReader, line: "access list docs"},
		{role: projectMember, line: "access reset-password docs ann"},
		{role: projectMember, line: "access deny docs user ann"},
		{role: projectMember, line: "access set docs ip:127.0.0.1:ro --yes"},

		{role: projectMember, line: "snapshot create docs first"},
		{role: projectMember, line: "snapshot create docs second"},
		{role: projectReader, line: "snapshot list docs"},
		{role: projectReader, line: "snapshot show docs second"},
		{role: projectMember, line: "snapshot files docs second"},
		{role: projectMember, line: "snapshot download docs second missing -", code: exitNotFound},
		{role: projectMember, line: "snapshot restore-files docs second plan", code: exitPrecondition}, // It is not an SMB or NFS share.
		{role: projectMember, line: "share import docs /usr/share", code: exitPrecondition},
		{role: projectMember, line: "snapshot allow docs second ip 127.0.0.1"},
		{role: projectReader, line: "snapshot access docs second"},
		{role: projectMember, line: "snapshot deny docs second ip 127.0.0.1"},
		{role: projectMember, line: "share revert docs second --yes"},
		{role: administrator, line: "snapshot unmanage docs first --dry-run", code: exitPrecondition},
		{role: administrator, line: "snapshot manage docs none", code: exitPrecondition},
		{role: projectMember, line: "snapshot prune docs --keep 1 --yes"},
		{role: projectMember, line: "snapshot lock docs second --for 1h --dry-run"},
		{role: projectReader, line: "snapshot max-lock"},
		{role: administrator, line: "snapshot max-lock 30d"},
		{role: projectMember, line: "snapshot delete docs second"},

		{role: projectReader, line: "task list"},
		{role: projectReader, line: "task show docs"},
		{role: projectReader, line: "task wait docs"},
		// The command fails because no task is running.
		{role: projectMember, line: "task cancel docs", code: exitPrecondition},
		{role: projectReader, line: "events share/docs"},
		{role: projectReader, line: "history share/docs"},
		{role: projectReader, line: "top"},
		{role: projectReader, line: "why share/docs"},

		{role: projectMember, line: "volume create old --size 16MiB"},
		{role: projectMember, line: "volume rename old db"},
		{role: projectReader, line: "volume list"},
		{role: projectReader, line: "volume show db"},
		{role: projectMember, line: "volume extend db +16MiB"},
		{role: projectMember, line: "volume set db owner=ann"},
		{role: projectMember, line: "volume set-address db auto", code: exitPrecondition},
		{role: administrator, line: "volume promote db", code: exitPrecondition}, // It has one replica.
		{role: projectMember, line: "volume attach db --host web1"},
		{role: projectReader, line: "volume attachments db"},
		{role: projectMember, line: "volume scrub db", code: exitPrecondition}, // It is not synchronous.
		{role: projectReader, line: "volume reattach db --yes"},                // No host is fenced, so it only reads.
		{role: projectMember, line: "volume detach db --host web1"},
		{role: projectMember, line: "volume release db $RESERVATION --yes"},
		{role: projectMember, line: "snapshot create volume/db first"},
		{role: projectMember, line: "snapshot attach volume/db first --host web1"},
		{role: projectReader, line: "snapshot attachments volume/db first"},
		{role: projectMember, line: "snapshot detach volume/db first --host web1"},
		{role: projectMember, line: "volume revert db first --yes"},
		{role: projectMember, line: "volume export db $DIR/db.qcow2"},
		{role: projectMember, line: "volume import spare $DIR/db.qcow2"},
		{role: projectMember, line: "volume delete spare --yes"},
		{role: projectMember, line: "volume restore spare"},
		{role: projectMember, line: "volume transfer spare"},
		{role: projectMember, line: "volume accept $KEY"},
		{role: administrator, line: "volume move spare"},
		{role: administrator, line: "volume unmanage spare --yes --dry-run"},
		{role: administrator, line: "volume manage found --pool n1/data --object none --size 16MiB", code: exitNotFound},

		{role: projectMember, line: "share create ha --size 16MiB --type copies --replicas 1"},
		{role: projectMember, line: "replica add ha"},
		{role: projectReader, line: "replica list ha"},
		{role: administrator, line: "drill ha", eventually: true},
		{role: administrator, line: "share promote ha --dry-run", eventually: true},
		{role: projectMember, line: "group create pair --member share/ha"},
		{role: administrator, line: "group promote pair --to $STANDBY --dry-run", eventually: true},
		{role: projectMember, line: "group remove pair share/ha"},
		{role: projectMember, line: "group delete pair --yes"},
		{role: projectMember, line: "replica resync ha $STANDBY"},
		{role: projectMember, line: "replica remove ha $STANDBY --yes"},

		{role: projectMember, line: "group create old --member share/docs"},
		{role: projectMember, line: "group rename old shop"},
		{role: projectMember, line: "group add shop volume/db"},
		{role: projectMember, line: "group remove shop volume/db"},
		{role: projectMember, line: "group set shop owner=ann"},
		{role: projectReader, line: "group list"},
		{role: administrator, line: "group type create pairs --member-type default"},
		{role: projectReader, line: "group type list"},
		{role: administrator, line: "group type delete pairs"},
		{role: projectReader, line: "group show shop"},
		{role: projectMember, line: "group snapshot create shop --name first"},
		{role: projectReader, line: "group snapshot list shop"},
		{role: projectReader, line: "group snapshot show shop first"},
		{role: projectMember, line: "group snapshot revert shop first --yes"},
		{role: projectMember, line: "group snapshot lock shop first --for 1h --dry-run"},
		{role: projectMember, line: "group snapshot delete shop first"},

		{role: administrator, line: "segment-range create lan lan:flat --for-project $PROJECT"},
		{role: projectReader, line: "segment-range list"},
		{role: administrator, line: "segment-range delete lan"},
		{role: administrator, line: "address-range add lan 192.0.2.100-192.0.2.199/24 --proto iscsi"},
		{role: clusterReader, line: "address-range list"},
		{role: administrator, line: "address-range remove lan"},
		{role: administrator, line: "protocol enable smb --dry-run"},
		{role: administrator, line: "protocol list"},
		{role: administrator, line: "protocol disable smb", code: exitNotFound},
		{role: administrator, line: "repository add nas /mnt/nas --dry-run"},
		{role: administrator, line: "repository list"},
		{role: administrator, line: "repository change-password nas --password-file /proc/sys/kernel/random/uuid", code: exitNotFound},
		{role: administrator, line: "repository remove nas", code: exitNotFound},
		{role: administrator, line: "config show"},
		{role: administrator, line: "alert add pager --webhook https://hooks.example.com --dry-run"},
		{role: administrator, line: "alert list"},
		{role: administrator, line: "alert test pager", code: exitNotFound},
		{role: administrator, line: "alert remove pager", code: exitNotFound},
		{role: projectMember, line: "security-service create users ldap --servers 10.0.0.2 --ou dc=example"},
		{role: projectMember, line: "security-service set users --user cn=reader --password-file /proc/sys/kernel/random/uuid"},
		{role: projectReader, line: "security-service list"},
		{role: projectReader, line: "security-service show users"},
		{role: projectMember, line: "share-network create old"},
		{role: projectMember, line: "share-network set old --name office"},
		{role: projectMember, line: "share-network add-subnet office --zone b --cidr 10.0.1.0/24 --allocation 10.0.1.2-10.0.1.9"},
		{role: projectMember, line: "share-network remove-subnet office 10.0.1.0/24"},
		{role: projectMember, line: "share-network attach office users"},
		{role: projectMember, line: "share-network detach office users"},
		{role: projectReader, line: "share-network list"},
		{role: projectReader, line: "share-network show office"},
		// The nodes declare no physical network, so there are no share servers.
		{role: administrator, line: "share-server create files", code: exitPrecondition},
		{role: administrator, line: "share-server manage office n1", code: exitPrecondition},
		{role: projectReader, line: "share-server list --network office"},
		{role: projectReader, line: "share-server show files", code: exitNotFound},
		{role: administrator, line: "share-server move files", code: exitNotFound},
		{role: administrator, line: "share-server cut-over files", code: exitNotFound},
		{role: administrator, line: "share-server cancel files", code: exitNotFound},
		{role: projectMember, line: "share-server unmanage files", code: exitNotFound},
		{role: projectMember, line: "share-server delete files", code: exitNotFound},
		{role: projectMember, line: "share-network delete office"},
		{role: projectMember, line: "security-service delete users"},

		{role: administrator, line: "backup create docs --to offsite"},
		{role: administrator, line: "repository verify offsite --dry-run"},
		{role: administrator, line: "backup list offsite docs"},
		{role: administrator, line: "backup files offsite docs"},
		{role: administrator, line: "backup download offsite docs / -"},
		{role: administrator, line: "backup restore-files offsite docs plan", code: exitPrecondition},
		{role: administrator, line: "backup resume offsite docs", code: exitPrecondition},
		{role: administrator, line: "cluster backup-schedule never"},
		{role: administrator, line: "cluster confirm-restore --yes"},
		{role: administrator, line: "backup restore offsite docs --as again"},
		{role: administrator, line: "backup delete offsite docs --yes"},
		{role: administrator, line: "backup schedule docs 1d --keep 7x1d,12x1mo --to offsite --dry-run"},
		{role: administrator, line: "backup schedule"},

		{role: projectMember, line: "schedule set docs 1d --keep 7x1d,12x1mo"},
		{role: projectMember, line: "schedule set volume/db 1d --keep 3"},
		{role: projectMember, line: "schedule set group/shop 1d --keep 3"},
		{role: administrator, line: "schedule set type/copies 1d --keep 3 --dry-run"},
		{role: projectReader, line: "schedule list docs"},
		{role: projectMember, line: "schedule delete docs"},
		{role: projectMember, line: "schedule delete group/shop"},

		{role: administrator, line: "type create plain"},
		{role: projectReader, line: "type list"},
		{role: projectReader, line: "type show copies"},
		{role: administrator, line: "type set plain --private --default=false"},
		{role: administrator, line: "type delete plain"},
		{role: administrator, line: "quota set $PROJECT --shares 20"},
		{role: projectReader, line: "quota show $PROJECT"},
		{role: administrator, line: "quota set $PROJECT --user guest --groups 20"},
		{role: projectReader, line: "quota show $PROJECT --user guest"},
		{role: clusterReader, line: "quota list"},
		{role: projectReader, line: "project list"},
		{role: projectReader, line: "project show $PROJECT"},
		{role: administrator, line: "project create attic"},
		{role: administrator, line: "project set attic --disabled"},
		{role: administrator, line: "project delete attic"},

		{role: administrator, line: "user create guest --role reader --out $DIR/guest.toml"},
		{role: administrator, line: "user add visitor"},
		{role: administrator, line: "user password visitor --password-file /proc/sys/kernel/random/uuid"},
		{role: administrator, line: "user list"},
		{role: projectReader, line: "user show"},
		{role: administrator, line: "user set visitor --role reader"},
		{role: administrator, line: "user disable visitor"},
		{role: administrator, line: "user enable visitor"},
		{role: administrator, line: "user grant guest lab member"},
		{role: administrator, line: "user revoke guest lab"},
		{role: administrator, line: "user delete guest"},
		{role: projectReader, line: "user roles"},
		{role: projectMember, line: "user group add staff stranger", code: exitNotFound},
		{role: projectMember, line: "user group remove staff stranger", code: exitNotFound},
		{role: projectReader, line: "user group list"},
		{role: projectReader, line: "user token create ci"},
		{role: projectReader, line: "user token list"},
		{role: projectReader, line: "user token delete ci"},
		{role: projectReader, line: "user login"},
		{role: projectReader, line: "user refresh --dry-run"},

		{role: clusterReader, line: "cluster status"},
		{role: administrator, line: "cluster leader transfer --dry-run", eventually: true},
		{role: administrator, line: "cluster restart --dry-run", eventually: true},
		{role: administrator, line: "cluster network set 10.9.0.0/30 --dry-run"},
		{role: clusterReader, line: "cluster network show"},
		{role: administrator, line: "cluster network remove --dry-run"},
		{role: projectReader, line: "cluster ca show"},
		{role: administrator, line: "cluster rotate-key --dry-run"},
		{role: administrator, line: "cluster lock-status"},
		{role: administrator, line: "cluster lock --dry-run", code: exitPrecondition},
		{role: administrator, line: "cluster recovery-passphrase check", code: exitPrecondition},
		{role: administrator, line: "cluster recovery-passphrase change", code: exitPrecondition},
		{role: administrator, line: "node rebind n1", code: exitPrecondition},
		{role: administrator, line: "cluster ca replace --dry-run"},
		{role: administrator, line: "cluster ca finish --yes", code: exitPrecondition},
		{role: clusterReader, line: "node list"},
		{role: clusterReader, line: "node show n2"},
		{role: clusterReader, line: "node ok-to-stop n1", code: exitPrecondition},
		{role: administrator, line: "node drain n2 --undo"},
		{role: administrator, line: "node maintenance n2 --end"},
		{role: administrator, line: "node retire n9", code: exitNotFound},
		{role: administrator, line: "node leave n9", code: exitNotFound},
		{role: administrator, line: "node remove n2 --dry-run", code: exitConflict},
		{role: administrator, line: "node token create --name n9"},
		{role: administrator, line: "node token list -o name"},
		{role: administrator, line: "node token delete 0123456789abcdef", code: exitNotFound},
		{role: clusterReader, line: "pool list"},
		{role: clusterReader, line: "pool show n1/data"},
		{role: administrator, line: "pool freeze n1/data"},
		{role: administrator, line: "pool thaw n1/data"},
		{role: administrator, line: "pool objects n1/data"},
		// no OpenStack credentials
		{role: administrator, line: "takeover manila --pool old@zfs#tank=n1/data", code: exitUsage},
		{role: administrator, line: "takeover cinder --pool old@lvm#lvm=n1/data", code: exitUsage},
		{role: administrator, line: "pool delete-object n1/data none --yes", code: exitUsage},
		{role: administrator, line: "pool add none/second /srv/second", code: exitNotFound},
		{role: administrator, line: "pool retire n1/none", code: exitNotFound},
		{role: administrator, line: "pool remove n1/none", code: exitNotFound},
		{role: administrator, line: "pool replace n1/none --yes", code: exitNotFound},
		{role: clusterReader, line: "placement explain --size 16MiB"},
		{role: clusterReader, line: "placement simulate --lose n2"},
		{role: clusterReader, line: "rebalance --dry-run"},
		{role: projectReader, line: "support-bundle --out $DIR/support.tar.gz --force"},
	}
}
