package console

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	// loginTTL is how long a login link stays valid: long enough to open a link that was just
	// printed.
	loginTTL = time.Minute
	// maxLogins limits the number of unredeemed login links on a node.
	maxLogins = 10_000
	// maxLoginsPerUser prevents one user from exhausting maxLogins.
	maxLoginsPerUser = 100
)

// login is a login link that has not been redeemed yet.
type login struct {
	who       Person
	expiresAt time.Time
}

// logins holds the unredeemed login links that this node created, keyed by secret.
type logins struct {
	mu       sync.Mutex
	bySecret map[string]login
}

func (l *logins) createLink(who Person, now time.Time) (string, login, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	userLinks := 0
	for secret, one := range l.bySecret {
		if !now.Before(one.expiresAt) {
			delete(l.bySecret, secret)
		} else if one.who.User == who.User {
			userLinks++
		}
	}
	if userLinks >= maxLoginsPerUser {
		return "", login{}, fmt.Errorf("login: user %s has %d unused links; try again in a minute: %w", who.User, userLinks, cairn.ErrBusy)
	}
	if len(l.bySecret) >= maxLogins {
		return "", login{}, fmt.Errorf("login: this node has %d unused links; try again in a minute: %w", maxLogins, cairn.ErrBusy)
	}
	secret, one := rand.Text(), login{who, now.Add(loginTTL)}
	l.bySecret[secret] = one
	return secret, one, nil
}

// redeemLink invalidates a login link and returns its owner. It fails if the link is unknown or has
// expired.
func (l *logins) redeemLink(secret string, now time.Time) (Person, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	one, ok := l.bySecret[secret]
	delete(l.bySecret, secret)
	if !ok || !now.Before(one.expiresAt) {
		return Person{}, fmt.Errorf("login: the link was used before, or is older than a minute; run: cairn user login: %w", cairn.ErrUnauthenticated)
	}
	return one.who, nil
}

// CreateLogin returns a single-use link that logs the person in, and the link's expiry time.
func (c *Console) CreateLogin(who Person) (url string, expiresAt time.Time, err error) {
	secret, one, err := c.logins.createLink(who, time.Now())
	if err != nil {
		return "", time.Time{}, err
	}
	return strings.TrimSuffix(c.config.URL, "/") + Path + "#login=" + string(c.config.Self) + "." + secret, one.expiresAt, nil
}

// redeemLoginToken redeems a login token at the node that created it.
func (c *Console) redeemLoginToken(ctx context.Context, token string) (Person, error) {
	node, secret, _ := strings.Cut(token, ".")
	if node == "" || secret == "" {
		return Person{}, fmt.Errorf("login: the link is incomplete; run: cairn user login: %w", cairn.ErrInvalid)
	}
	if node == string(c.config.Self) {
		return c.logins.redeemLink(secret, time.Now())
	}
	return c.config.Redeem(ctx, cairn.NodeID(node), secret)
}

// Logins is the gRPC service through which other nodes redeem this node's login links.
type Logins struct {
	peerv1.UnimplementedConsoleServiceServer
	Console *Console
}

// RedeemLogin implements peerv1.ConsoleServiceServer.
func (l *Logins) RedeemLogin(_ context.Context, request *peerv1.RedeemLoginRequest) (*peerv1.RedeemLoginResponse, error) {
	who, err := l.Console.logins.redeemLink(request.GetSecret(), time.Now())
	return &peerv1.RedeemLoginResponse{User: who.User, Serial: who.Serial}, err
}
