import{o as n,a as i,a0 as c,a9 as m}from"./index-Xf30g7EH.js";function l({text:o,run:t,done:a,...s}){n(i(c,{...s,onSubmit:async()=>{await t(),a&&m(a)},children:i("p",{children:o})}))}export{l as c};
