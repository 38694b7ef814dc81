import{o as n,a as i,X as c,a6 as m}from"./index-BIFJVs7b.js";function l({text:o,run:t,done:a,...s}){n(i(c,{...s,onSubmit:async()=>{await t(),a&&m(a)},children:i("p",{children:o})}))}export{l as c};
