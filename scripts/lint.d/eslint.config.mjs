// The paths are relative to the root of the repository, where scripts/lint runs ESLint.
import js from '@eslint/js'
import globals from 'globals'

export default [
  js.configs.recommended,
  {
    linterOptions: { reportUnusedDisableDirectives: 'error' },
    rules: {
      eqeqeq: ['error', 'smart'],
      'no-unused-vars': ['error', { argsIgnorePattern: '^_' }],
      'no-var': 'error',
      'prefer-const': 'error',
    },
  },
  { files: ['crates/**'], languageOptions: { globals: globals.browser } },
  // Browser tests contain functions that run in the page.
  { files: ['scripts/**/*.mjs'], languageOptions: { globals: { ...globals.nodeBuiltin, ...globals.browser } } },
  { files: ['scripts/**/*.js'], languageOptions: { sourceType: 'commonjs', globals: globals.node } },
]
