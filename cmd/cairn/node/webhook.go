package node

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/server"
	"github.com/cairn-storage/cairn/webhook"
)

// minSecretBytes is the minimum secret length that https://www.standardwebhooks.com requires.
const minSecretBytes = 24

const newSecretHint = "`echo whsec_$(head -c 32 /dev/urandom | base64)` prints one for a new file"

// WebhookConfig configures a URL that receives events.
type WebhookConfig struct {
	URL        string   `toml:"url"`
	SecretFile string   `toml:"secret_file"`
	Events     []string `toml:"events"`
}

func (c *WebhookConfig) validate(name string) error {
	u, err := url.Parse(c.URL)
	switch { // Errors are logged, so they omit the URL, which may contain a token.
	case err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "":
		return fmt.Errorf("webhook.%s: url: want https:// and a host, such as https://hooks.example.com/cairn: %w", name, cairn.ErrInvalid)
	case !filepath.IsAbs(c.SecretFile):
		return fmt.Errorf("webhook.%s: secret_file: want the absolute path of a file that has the secret: %w", name, cairn.ErrInvalid)
	}
	for _, pattern := range c.Events {
		if !matchesHealthChanges(pattern) && !slices.ContainsFunc(cairn.EventKinds(), func(kind string) bool { return webhook.Matches(pattern, kind) }) {
			return fmt.Errorf("webhook.%s: events: there is no event %.40q; want kinds such as share.failover or pool.*: %w", name, pattern, cairn.ErrInvalid)
		}
	}
	return cairn.CheckName("webhook", name)
}

// Secret reads and validates the signing secret in SecretFile.
func (c *WebhookConfig) Secret() (string, error) {
	data, err := os.ReadFile(c.SecretFile)
	if err == nil {
		data, err = client.DecodeText(data)
	}
	if err != nil {
		return "", fmt.Errorf("secret_file: %w; %s", err, newSecretHint)
	}
	secret := strings.TrimSpace(string(data))
	encoded, found := strings.CutPrefix(secret, "whsec_")
	if key, err := base64.StdEncoding.DecodeString(encoded); !found || err != nil || len(key) < minSecretBytes {
		return "", fmt.Errorf("secret_file %s: want whsec_ and at least %d bytes in base64; %s: %w", c.SecretFile, minSecretBytes, newSecretHint, cairn.ErrInvalid)
	}
	return secret, nil
}

// openWebhooks creates a sender for each configured webhook, without starting it.
func openWebhooks(n *Node) (all []*webhook.Sender, err error) {
	for name, config := range n.config.Webhooks {
		secret, err := config.Secret()
		if err != nil {
			return nil, fmt.Errorf("webhook.%s: %w", name, err)
		}
		one, err := webhook.New(webhook.Config{
			URL: config.URL, Secret: secret, Kinds: config.Events, File: filepath.Join(n.config.DataDir, "webhook-"+name),
			Log: func() webhook.Log { return n.member.View() },
			Data: func(e *cairn.Event) ([]byte, error) {
				return protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(server.EventPBInView(n.member.View(), e))
			},
			Report: func(err error) { n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopWebhook, Instance: name}, err) },
			Pause:  time.Second, Logger: n.logger.With("webhook", name),
		})
		if err != nil {
			return nil, fmt.Errorf("webhook.%s: %w", name, err)
		}
		all = append(all, one)
	}
	return all, nil
}

// runWebhook starts a webhook's sender once the node has caught up with the events that happened
// while it was stopped.
func (n *Node) runWebhook(ctx context.Context, hook *webhook.Sender) {
	replica.WaitForLogCatchUp(ctx, n.member, announceInterval)
	defer n.member.Machine().Subscribe(func([]fsm.Change) { hook.Wake() })()
	hook.Run(ctx)
}
