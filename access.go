package cairn

// AccessRule grants a client access to a share, or to a mounted snapshot if Snapshot is set.
type AccessRule struct {
	ID        RuleID
	Share     ShareID
	Snapshot  SnapshotID
	Kind      AccessKind
	Who       string
	Level     AccessLevel
	State     RuleState
	Secret    Secret
	CreatedAt int64
	// Initiator is the name that the client presents to the server: a host's iSCSI initiator name,
	// or a user's login for protocols with Traits.Logins.
	Initiator string `json:",omitempty" since:"3"`
	// UID overrides the Unix user ID of the login. If it is 0, the ID is derived from Initiator.
	UID uint32 `json:",omitempty" since:"8"`
	// Project is the share's project, whose quota the rule counts against. It is empty for rules
	// created before command version 8.
	Project ProjectID `json:",omitempty" since:"8"`
	// Metadata belongs to the user, and Annotations to programs. Neither affects access.
	Metadata    map[string]string `json:",omitempty" since:"8"`
	Annotations map[string]string `json:",omitempty" since:"8"`
	// Consumer names what uses an attached volume, such as a virtual machine. The hosts of one
	// consumer can be attached together, even if the volume's type allows only one host.
	Consumer string `json:",omitempty" since:"8"`
	// ReplaysWrites is set if the host resends the writes that it has not flushed when the server
	// reports that they may be lost.
	ReplaysWrites bool `json:",omitempty" since:"8"`
	// HasNodeAddress is set if an iSCSI host was attached before the volume got its service address.
	HasNodeAddress bool `json:",omitempty" since:"9"`
	// IncomingOrder is positive for a host that only reads until it takes the volume over. It then
	// replaces the hosts with a lower value.
	IncomingOrder uint64 `json:",omitempty" since:"11"`
	// Machine tells hosts with the same name apart. It is empty unless the host has reported it.
	Machine string `json:",omitempty" since:"11"`
	// Account is the user whose password opens the rule's login. Such a rule has no Secret.
	Account string `json:",omitempty" since:"11"`
	// NTHash is the sealed NT hash of that password; empty if the user has no password.
	NTHash string `json:",omitempty" since:"11"`
	// IsSuspended is set while that user is disabled, or has no password or no role in the project.
	// A rule with a Secret is suspended while the project's user with its name is disabled.
	IsSuspended bool `json:",omitempty" since:"11"`
	// IsAdmin makes a writer of an SMB share an administrator of its files. HasHome gives it a folder
	// that is closed to other users.
	IsAdmin bool `json:",omitempty" since:"11"`
	HasHome bool `json:",omitempty" since:"11"`
	// Groups lists the groups of a login's user. It is set only in the rules that an exporter gets.
	Groups []string `json:",omitempty" since:"11"`
	// LUN is the number at which a host sees the volume, for protocols with Traits.PortNames.
	LUN uint32 `json:",omitempty" since:"11"`
	// Network is the CIDR from which a multipath host connects without authenticating, or "".
	Network string `json:",omitempty" since:"11"`
	// Portals are the addresses that a multipath host was given. There are none if it follows the
	// volume's portals by itself.
	Portals []string `json:",omitempty" since:"11"`
}

// FullLevel returns the level with which the rule was requested.
func (r *AccessRule) FullLevel() AccessLevel {
	switch {
	case r.IsAdmin:
		return AccessAdmin
	case r.HasHome:
		return AccessHome
	}
	return r.Level
}

// IsIncoming reports whether the host must take the volume over before it can write.
func (r *AccessRule) IsIncoming() bool { return r.IncomingOrder > 0 }

// IsOfOtherMachine reports whether the rule's machine and the given one are both known, and differ.
func (r *AccessRule) IsOfOtherMachine(machine string) bool {
	return r.Machine != "" && machine != "" && r.Machine != machine
}

// AccessKind specifies how an access rule identifies a client.
type AccessKind string

// The kinds of access rule. The kind determines the meaning of AccessRule.Who.
const (
	AccessIP   AccessKind = "ip"   // Who is an IPv4 or IPv6 address or CIDR in canonical form.
	AccessUser AccessKind = "user" // Who is a user name. Cairn generates the password and shows it once.
	AccessCert AccessKind = "cert" // Who is the common name of a client certificate from the cluster's CA.
	AccessHost AccessKind = "host" // Who is a host with a volume attached. The secret derives from the rule ID.
	// AccessDomain admits SMB clients that log in to an Active Directory domain. Who is the name of
	// a user or group, with or without "DOMAIN\" before it.
	AccessDomain AccessKind = "domain"
	// AccessGroup admits the users in a group of the project to an SMB share. Who is its name.
	AccessGroup AccessKind = "group"
	// AccessMember is the kind of the rules that Cairn derives from group rules, one for each user.
	// They hold the user's login, and the API does not list them.
	AccessMember AccessKind = "member"
)

// HasSecret reports whether clients authenticate with a secret that Cairn generates.
func (k AccessKind) HasSecret() bool { return k == AccessUser || k == AccessHost || k == AccessMember }

// AccessLevel is the permission that an access rule grants.
type AccessLevel string

// The access levels: read-write and read-only.
const (
	AccessRW AccessLevel = "rw"
	AccessRO AccessLevel = "ro"
)

// The further levels of a request for an SMB share. A rule stores them as AccessRW and a flag,
// because older programs know only two levels.
const (
	AccessAdmin AccessLevel = "admin"
	AccessHome  AccessLevel = "home"
)

// RuleState is the state of an access rule, as in Manila. A queued rule was accepted, but the share
// cannot apply it yet because the share is being created or is locked by a task. An applying,
// denying or updating rule has been passed to the node that serves the share. The row of a denied
// rule is deleted when that node reports that access is revoked.
type RuleState string

// The states of an access rule.
const (
	RuleQueuedToApply  RuleState = "queued_to_apply"
	RuleApplying       RuleState = "applying"
	RuleActive         RuleState = "active"
	RuleQueuedToDeny   RuleState = "queued_to_deny"
	RuleDenying        RuleState = "denying"
	RuleQueuedToUpdate RuleState = "queued_to_update"
	RuleUpdating       RuleState = "updating"
	RuleError          RuleState = "error"
)

// Denied reports whether the rule is being revoked and must no longer grant access.
func (s RuleState) Denied() bool { return s == RuleQueuedToDeny || s == RuleDenying }
