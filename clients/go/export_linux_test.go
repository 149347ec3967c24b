package thane

import "time"

// SimulateSuspension advances the lease's clock but no timer, as suspending the machine does.
func (l *Lock) SimulateSuspension(d time.Duration) {
	l.session.mu.Lock()
	defer l.session.mu.Unlock()
	l.session.renewed -= instant(d)
}
