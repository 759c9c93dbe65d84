AllCops:
  DisabledByDefault: true
  SuggestExtensions: false
  TargetRubyVersion: 3.1

Lint:
  Enabled: true
Security:
  Enabled: true
