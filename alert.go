package cairn

// AlertKind specifies how an Alert reaches the operator.
type AlertKind string

// The kinds of alert.
const (
	AlertMail      AlertKind = "mail"
	AlertWebhook   AlertKind = "webhook"
	AlertHeartbeat AlertKind = "heartbeat" // Requests a URL periodically, and reports no changes.
)

// Alert is a target to which the cluster sends the changes of its health.
type Alert struct {
	Name string
	Kind AlertKind
	Mail MailRoute // only for AlertMail
	Host string    // host of the URL of the other kinds
	// SealedSecrets has the password or the URL. Its key is not in the replicated state.
	SealedSecrets []byte `json:"-"`
	UpdatedAt     int64  // increases with every change of the fields above
	// Reported has the problems whose start the target has accepted, but not yet their end.
	Reported []Problem
	Format   WebhookFormat `json:",omitempty" since:"11"` // only for AlertWebhook
}

// WebhookFormat names the service for which a webhook's requests are written. The zero value is
// Cairn's own signed JSON.
type WebhookFormat string

// The formats of other services.
const (
	WebhookSlack WebhookFormat = "slack"
	WebhookTeams WebhookFormat = "teams"
	WebhookNtfy  WebhookFormat = "ntfy"
)

// Ref returns a reference to the alert.
func (a *Alert) Ref() Ref { return Ref{Kind: KindAlert, ID: a.Name, Name: a.Name} }

// MailRoute specifies how mail is sent.
type MailRoute struct {
	To     []string
	From   string
	Server string // host and port
	TLS    MailTLS
	User   string // empty if the server needs no login
	EHLO   string `json:",omitempty" since:"11"` // name in the greeting; empty lets each node choose
}

// MailTLS specifies how a connection to an SMTP server is encrypted.
type MailTLS string

// The modes of encryption. None of them falls back to another.
const (
	MailStartTLS    MailTLS = "starttls"
	MailImplicitTLS MailTLS = "implicit"
	MailNoTLS       MailTLS = "none"
)

// Problem stands for the related conditions of one resource, which alerts report together.
type Problem struct {
	Owner string // ID of the resource; empty if the problem stands for many resources
	Class string // what relates the conditions; usually their reason
	Count int64  // number of conditions
	// The other fields describe the worst condition.
	Resource string
	Project  ProjectID
	Health   Health
	Reason   Reason
	Message  string
}
